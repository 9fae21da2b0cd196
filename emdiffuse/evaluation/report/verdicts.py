"""The gains of a restoration over the best classical method in each metric, measured in xy planes."""

from __future__ import annotations

from typing import Any

from emdiffuse.evaluation.methods import label, phrase
from emdiffuse.evaluation.verdict import FORMATS, Gain, capitalized, conclusion

MEASURES = {"psnr": "PSNR", "ssim": "SSIM"}


def gains(evaluation: dict[str, Any]) -> list[Gain]:
    """Return the gains in PSNR and SSIM."""
    best = {name: evaluation["best"][key] for key, name in MEASURES.items()}
    return [
        Gain(name, phrase(gain["method"]), gain["mean"], gain["low"], gain["high"])
        for name, gain in best.items()
    ]


def verdict(evaluation: dict[str, Any]) -> str:
    """Return the full verdict from the comparison with the best classical methods."""
    measured = gains(evaluation)
    first = conclusion("the restoration", "the best classical method", measured)
    return " ".join(filter(None, [capitalized(first), *map(str, measured), evaluation.get("warning")]))


def surpassing(evaluation: dict[str, Any]) -> str:
    """Return the methods with a higher printed mean in xy than the restoration, and in which metric."""
    methods, winners = evaluation["methods"], []
    for method in methods:
        better = []
        for measure, name in MEASURES.items():
            digits, _ = FORMATS[name]
            restored, rival = (methods[m]["xy"][measure]["mean"] for m in ("restored", method))
            if restored is not None and (rival is None or round(rival, digits) > round(restored, digits)):
                better.append(name)
        if better:
            winners.append(f"{label(method)} ({' and '.join(better)})")
    return f"Higher on average than the restoration: {', '.join(winners)}." if winners else ""
