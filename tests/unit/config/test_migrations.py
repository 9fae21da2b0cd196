"""Files of earlier versions are migrated to the current formats."""

import pytest

from emdiffuse.config.migrations import MIGRATIONS, migrate, with_format_version
from emdiffuse.runtime.errors import StoreError

EARLY = {"stage": "restore", "dataset": "a", "hash": "h", "settings": {"b": 1}, "sources": [{"sha256": "s"}]}
MIGRATED = {
    "stage": "restore",
    "dataset": "a",
    "sources": [{"sha256": "s"}],
    "made": {
        "stage": "restore",
        "name": "a",
        "settings": {"settings": {"b": 1}, "hash": "h", "sources": ["s"]},
    },
}


def test_early_stores_get_a_provenance_and_lose_unused_statistics():
    early = EARLY | {"intensity": {"mean": 5, "low": 1}}
    assert migrate("volume", early, "f") == MIGRATED | {"intensity": {"low": 1}}
    assert migrate("pairs", early, "f") == MIGRATED
    assert migrate("pairs", EARLY, "f") == migrate("volume", EARLY, "f") == EARLY
    assert migrate("volume", early | {"format_version": 1}, "f") == early


@pytest.mark.parametrize(("estimate", "texture"), [("mean", 0), ("sample", 1)])
def test_early_estimate_becomes_a_texture(estimate, texture):
    early = {"intensity": {"mean": 5}, "factor": 6, "sampler": {"estimate": estimate, "steps": 4}}
    volume = migrate("volume", early, "f")
    assert (volume["factor"], volume["sampler"]) == ("6", {"steps": 4, "texture": texture})


@pytest.mark.parametrize(
    ("version", "early", "current"), [(1, "native", "native-0"), (2, "native", "native"), (1, "unet", "unet")]
)
def test_first_native_network_is_renamed(version, early, current):
    model = {"version": version, "network": {"architecture": early}, "noise": {"correlation": 0.0}}
    assert migrate("model", model, "f") == {"network": {"architecture": current}}
    assert migrate("plan", {"version": version, "a": 1}, "f") == {"a": 1}


@pytest.mark.parametrize(("restored", "gain"), [(-1, 2), (None, None)])
def test_early_evaluation_gets_the_gain_over_the_best_classical_method(restored, gain):
    means = {"restored": restored, "unknown": None, "linear": -5, "cubic": -3}
    methods = {name: {"xy": {"psnr": {"mean": mean}, "ssim": {"mean": mean}}} for name, mean in means.items()}
    best = {"method": "cubic", "mean": gain, "low": None, "high": None}
    assert migrate("evaluation", {"methods": methods}, "f")["best"] == {"psnr": best, "ssim": best}
    for unchanged in ({"methods": methods, "best": {}}, {"methods": {}}, {}):
        assert migrate("evaluation", unchanged, "f") == unchanged


def test_keys_of_former_sections_are_moved_with_a_warning(caplog):
    early = {"report": {"title": "Liver", "width": 9}, "evaluation": {"lpips": None, "unknown": 1}}
    assert migrate("configuration", early, "f") == {"title": "Liver", "evaluation": {"unknown": 1}}
    assert all(f"`{key}`" in caplog.text for key in ("report.title", "evaluation.lpips", "report.width"))


def test_only_the_later_migrations_are_applied(monkeypatch):
    monkeypatch.setitem(MIGRATIONS, "watch", (lambda old: old | {"to": 2}, lambda old: old | {"and to": 3}))
    migrated = [migrate("watch", {"format_version": version}, "f") for version in (1, 2, 3)]
    assert migrated == [{"to": 2, "and to": 3}, {"and to": 3}, {}]
    assert with_format_version("watch", {}) == {"format_version": 3}


@pytest.mark.parametrize(
    ("content", "message"),
    [({"version": 3}, "newer"), ({"format_version": 2}, "newer"), ({"format_version": 0}, "not a version")],
)
def test_unknown_version_is_refused(content, message):
    with pytest.raises(StoreError, match=message):
        migrate("plan", content, "f")
