"""The base class of the results of all checks: a verdict, the numbers behind it, and advice.

A *check* tests a model on a few regions of the user's data, without ground truth. A *shipped* model is a
pretrained one that comes with emdiffuse.
"""

from abc import ABC, abstractmethod
from dataclasses import asdict
from typing import Any, Self

from emdiffuse.evaluation.verdict import SHIPPED_MODEL, Gain, verdict_against_shipped

RESTORE_ADVICE = "Restore it with the same options."
"""The advice if the model helps; the command line gives the command instead."""
JUDGE_ADVICE = "Judge by the picture: the removed part should show no membranes or other tissue."


class CheckResult(ABC):
    """The result of a check; `str` gives the text that the user reads.

    For a model that the user trained, `shipped` holds the result of the shipped model on the same regions.
    """

    model: str
    shipped: Self | None

    @property
    @abstractmethod
    def comparisons(self) -> list[Gain]:
        """The gains over the classical method, from which the conclusion follows."""

    @property
    @abstractmethod
    def conclusion(self) -> str:
        """The first sentence of the result: whether the model helps."""

    @property
    @abstractmethod
    def sentence(self) -> str:
        """A sentence that says what was measured."""

    @property
    @abstractmethod
    def remarks(self) -> list[str]:
        """What else the user should know, one sentence each."""

    @property
    @abstractmethod
    def advice(self) -> str:
        """What to do next."""

    @abstractmethod
    def gain_over(self, other: Self, baseline: str) -> Gain:
        """Return the gain over another model that was tested on the same regions."""

    @property
    def over_shipped(self) -> Gain | None:
        """The gain of a trained model over the shipped one."""
        return None if self.shipped is None else self.gain_over(self.shipped, SHIPPED_MODEL)

    @property
    def _shipped_model_advice(self) -> str | None:
        """The advice for a trained model that is no better than the shipped one."""
        if self.shipped and self.over_shipped and self.over_shipped.outcome in ("worse", "same"):
            return f"Restore it with `--model {self.shipped.model}`."
        return None

    def __str__(self) -> str:
        shipped_lines = [f"{verdict_against_shipped(self.over_shipped)}."] if self.over_shipped else []
        gain_lines = [f"  {gain}" for gain in self.comparisons]
        return "\n".join(
            [self.conclusion, *gain_lines, *shipped_lines, self.sentence, *self.remarks, self.advice]
        )

    def _common_json(self) -> dict[str, Any]:
        return {
            "conclusion": self.conclusion,
            "comparisons": [asdict(gain) for gain in self.comparisons],
            "over_shipped": asdict(self.over_shipped) if self.over_shipped else None,
            "sentence": self.sentence,
            "remarks": self.remarks,
            "advice": self.advice,
        }
