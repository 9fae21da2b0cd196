"""The receipt that a job leaves when it succeeds, as ``results/receipts/RULE/NAME.json``.

Unlike the provenance in a result, a receipt tells what the user has written from what was a default. So the
work of another release stays finished although the defaults have changed.
"""

import json
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config import layout
from emdiffuse.project.jobs.job import Settings
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import digest, file_or_backup, read_provenance, read_raw_metadata
from emdiffuse.version import __version__


class Receipt(NamedTuple):
    """What a result was made from.

    * release: the version of emdiffuse that made it.
    * settings, asked, files: those of its `Job`.
    * inputs: the tokens that the jobs before it had, by their IDs.
    * result: its `fingerprint`.
    * token: a text that changes whenever later jobs must run again.
    """

    release: str
    settings: Settings
    asked: Settings
    files: dict[str, str | None]
    inputs: dict[str, str]
    result: str = ""
    token: str = ""

    @property
    def is_of_this_release(self) -> bool:
        """Whether it was made with today's defaults."""
        return self.release == __version__

    def write(self, file: Path) -> None:
        """Save the receipt."""
        write_json(file, self._asdict())


def receipt_file(results: Path, job_id: str) -> Path:
    """Return where the receipt of a job is kept."""
    return layout.receipts(results) / f"{job_id}.json"


def read_receipt(file: Path) -> Receipt | None:
    """Return the receipt in a file, unless that is missing or damaged."""
    with suppress(OSError, ValueError, TypeError, KeyError):
        content = json.loads(file.read_bytes())
        return Receipt(*(content[key] for key in Receipt._fields))
    return None


def fingerprint(rule: str, record: Path) -> str | None:
    """Return what identifies the result of a rule, given its `Job.record`; None if that cannot be read."""
    try:
        match rule:
            case "train" | "import_weights":
                from emdiffuse.models.description import model_provenance

                return model_provenance(record.parent).hash
            case "decide":
                decision = read_raw_metadata(record)
                steps = [decision.get(key) for key in ("model", "denoiser", "sampler")]
                return digest(decision["made"]["hash"], steps)
            case "plan":
                from emdiffuse.restoration.plans.plan import read_plan

                plan = read_plan(record)
                return digest(
                    plan.hash, plan.reliable, plan.facts.dataset, plan.facts.model, plan.facts.version
                )
            case "export_result":
                result_hash, format, *_ = record.read_text(encoding="utf-8").splitlines()
                return digest(result_hash, format)
            case "report":  # one that was written after failures has no inputs
                return str(read_raw_metadata(record)["inputs"])
            case _:
                return read_provenance(file_or_backup(record)).hash
    except EmdiffuseError, OSError, ValueError, KeyError, TypeError:
        return None
