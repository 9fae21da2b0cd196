"""What the pages say about each restoration, in plain words.

A restoration is tested by an *evaluation* against ground truth, or else by a *check* without it. The
restorations of one dataset are its *variants*. The *shipped* model is the pretrained one of emdiffuse.
"""

from collections.abc import Sequence
from typing import Any

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.decision.record import ModelChoice
from emdiffuse.evaluation.own_result import ResultComparison
from emdiffuse.evaluation.procedure import RestorationProcedure
from emdiffuse.evaluation.report.captions import describe_data_kind, restoration_name
from emdiffuse.evaluation.report.verdicts import ERASES_DETAIL, PlainVerdict, plain_verdict, result_gains
from emdiffuse.evaluation.verdict import Gain, verdict_against_shipped
from emdiffuse.stores.findings import Finding

SAMPLE_VERDICT = PlainVerdict(
    "A diffusion sample, with plausible texture",
    "same",
    "Its finest detail is invented, so it scores lower than the smooth result of the same model.",
)


class RestorationRow:
    """A restoration in the report.

    * item: its entry in the configuration.
    * result: its evaluation or its check; empty if it has neither.
    * shipped: the gain of a trained model over the shipped one, unless the `choices` state it.
    * findings: the defects of its stack.
    * choices: the decisions between a trained model and its fallback.
    * comparison: how much of the measured detail it has kept.
    * warnings: its `result_warnings`. Nothing that reads like an all-clear is shown beside one.

    `specimens.show_specimens` adds what comes from the stores: the `procedure`, the `paragraph` for a methods
    section, and for some rows the `details`.
    """

    procedure: RestorationProcedure
    paragraph: str

    def __init__(
        self,
        config: Config,
        item: Restoration,
        result: dict[str, Any],
        shipped: Gain | None = None,
        findings: Sequence[Finding] = (),
        choices: Sequence[ModelChoice] = (),
        comparison: ResultComparison | None = None,
        warnings: Sequence[str] = (),
    ) -> None:
        self.item = item
        self.result = result
        self.shipped = shipped
        self.findings = list(findings)
        self.choices = choices
        self.comparison = comparison
        self.warnings = list(warnings)
        self.details: dict[str, Any] = {}

        self.name = item.dataset
        self.model = restoration_name(config, item)
        store = layout.restored_store(layout.RESULTS, item.dataset, item.label)
        self.path = store.as_posix()
        self.folder = store.parents[1 if item.label == DEFAULT_LABEL else 0].as_posix()
        self.data_kind = describe_data_kind(config, [item.dataset])
        self.trained = [name for name in item.models if not config.models[name].weights]
        self.gains = result_gains(result)
        self.is_open = any(finding.is_open for finding in findings)

        self.verdict = plain_verdict(result)
        if _is_sample_beside_mean(config, item):  # the model is judged by that mean
            self.shipped = None
            if self.verdict.mark == "worse":
                self.verdict = SAMPLE_VERDICT
        if comparison and not result:  # "Not tested" would contradict the sentence on this comparison
            self.verdict = self.verdict._replace(headline="Not compared with other methods")
        self.loss = comparison.warning if comparison else ""
        if self.loss:
            self.verdict = PlainVerdict(ERASES_DETAIL, "fault")
        self.warns = bool(warnings) or self.verdict.mark in ("worse", "fault")
        # A noisy image alone can rarely be judged.
        self._is_stack = not config.datasets[item.dataset].images
        is_unjudged = self._is_stack and comparison and not self.loss and comparison.is_doubtful
        if (warnings or is_unjudged) and self.verdict.mark not in ("worse", "fault"):
            self.verdict = self.verdict._replace(mark="warned")

    @property
    def gain(self) -> str:
        """The gain in PSNR over the best classical method, if one was measured and no fault outweighs it."""
        is_stated = self.gains and self.gains[0].measure == "PSNR" and self.verdict.mark != "fault"
        return self.gains[0].amount if is_stated else ""

    @property
    def kept_detail(self) -> str:
        """What the comparison with the measured slices has shown, if there was one."""
        comparison = self.comparison
        if comparison is None:
            return ""
        concerned = comparison.wiped if self.loss else comparison.unjudged
        slices = describe_slices(concerned.tolist()) if len(comparison.kept) > 1 else "this image"
        if self.loss:
            sentence = f"The result has lost more than noise in {slices}, so rely on the raw data there."
        elif comparison.is_doubtful:
            sentence = f"In {slices}, noise and fine detail are hard to tell apart; compare them by eye."
        elif self.warnings:
            return ""
        else:
            measured = "slices" if self._is_stack else "images"
            sentence = f"A comparison with the measured {measured} found no erased detail."
        return f"{sentence} {comparison.extent}".rstrip()

    @property
    def training_verdicts(self) -> list[str]:
        """Whether a trained model is better than the shipped one. This may name other datasets."""
        verdicts = [verdict_against_shipped(self.shipped)] if self.shipped else []
        choices = [choice for choice in self.choices if not (self.warnings and choice.use_trained)]
        return [f"{verdict}." for verdict in (*verdicts, *choices)]

    @property
    def notes(self) -> list[str]:
        """What the terminal adds to the verdict: how a trained model did on these data, and any doubt."""
        sentences = [f"{verdict_against_shipped(self.shipped)}."] if self.shipped else []
        sentences += [f"{choice}." for choice in self.choices if not choice.use_trained]
        if self.comparison and self.comparison.is_doubtful:  # on a cluster, only a log has this warning
            sentences.append(self.kept_detail)
        return [f"{self.item.title}: {sentence}" for sentence in sentences]


def _is_sample_beside_mean(config: Config, item: Restoration) -> bool:
    """Return whether a restoration is one diffusion sample, and its model also made a mean of the dataset."""

    def is_sample(restoration: Restoration) -> bool:
        return restoration.sampler.draws and restoration.sampler.samples == 1

    others = (other for other in config.beside(item) if other.model == item.model)
    return is_sample(item) and not all(is_sample(other) for other in others)


def urgent_first(rows: Sequence[RestorationRow]) -> list[RestorationRow]:
    """Return the restorations with a warning, then those with open findings, and then the others."""
    return sorted(rows, key=lambda row: (not row.warns, not row.is_open))
