"""A cached result is used only for the same inputs and the same code, and comes back as it was."""

import numpy as np
import pytest
from helpers import snapshot

from emdiffuse.runtime import memory
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.memory import ResultCache, fingerprint


def test_result_comes_back_from_the_earlier_store_with_its_types(tmp_path):
    result = {(1, 2): [np.float32(0.1), "text", None], "items": np.zeros((0, 3), np.int16)}
    old, new = tmp_path / "old", tmp_path / "new"
    assert ResultCache(old).cached_result("inputs", lambda: result) is result
    cached = ResultCache(new, earlier=old).cached_result("inputs", pytest.fail)
    assert cached.keys() == result.keys() and cached[1, 2] == tuple(result[1, 2])
    assert type(cached[1, 2][0]) is np.float32
    np.testing.assert_array_equal(cached["items"], result["items"], strict=True)
    assert snapshot(new) == snapshot(old)


def test_other_inputs_or_another_build_compute_anew(tmp_path, monkeypatch):
    ResultCache(tmp_path / "old").cached_result(1, lambda: "old")
    cache = ResultCache(tmp_path / "new", earlier=tmp_path / "old")
    assert cache.cached_result(2, lambda: "new") == "new"
    assert snapshot(cache.store).keys().isdisjoint(snapshot(cache.earlier)), (
        "unused results are not inherited"
    )
    monkeypatch.setattr(memory, "current_build_digest", lambda: "later")
    assert cache.cached_result(1, lambda: "new") == "new"


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"",
        lambda data: data[:-5],
        lambda data: b"x" + data,
        lambda data: data[:10] + b"\xff" * 9,
    ],
    ids=["empty", "cut short", "header", "content"],
)
def test_damaged_result_is_computed_again(tmp_path, damage):
    ResultCache(tmp_path / "old").cached_result(1, lambda: "old")
    (file,) = tmp_path.rglob("*.gz")
    file.write_bytes(damage(file.read_bytes()))
    assert ResultCache(tmp_path / "new", tmp_path / "old").cached_result(1, lambda: "new") == "new"


def test_first_result_stays(tmp_path):
    for result in ("first", "second"):
        ResultCache(tmp_path / "old").cached_result(1, lambda result=result: result)
    assert ResultCache(tmp_path / "new", tmp_path / "old").cached_result(1, pytest.fail) == "first"
    (content,) = snapshot(tmp_path / "old").values()
    assert content[4:8] == bytes(4), "gzip keeps the time here, which would make equal stores differ"


def test_replaced_run_caches_nothing(tmp_path):
    with pytest.raises(ZeroDivisionError):
        ResultCache(tmp_path).cached_result(1, lambda: "late", check=lambda: 1 / 0)
    assert snapshot(tmp_path) == {}


def test_results_are_linked_into_another_store_without_temporary_files(tmp_path):
    cache = ResultCache(tmp_path / "old")
    cache.copy_results_to(tmp_path / "new")
    cache.cached_result(1, lambda: "old")
    (file,) = tmp_path.rglob("*.gz")
    file.with_name(TEMPORARY_PATTERN.replace("*", "x")).touch()
    cache.copy_results_to(tmp_path / "new")
    (copy,) = snapshot(tmp_path / "new")
    assert file.samefile(tmp_path / "new" / copy)


def test_fingerprint_tells_ranges_and_arrays_apart():
    zeros = np.zeros((2, 3), np.uint8)
    arrays = [zeros, zeros + 1, zeros.T, zeros.view(np.int8), np.uint8(0), np.uint8(1)]
    values = [range(1, 5), range(2, 5), range(1, 6), range(1, 5, 2), slice(1, 5), *arrays]
    assert len({fingerprint(value) for value in values}) == len(values)
    with pytest.raises(TypeError, match="a set has no fingerprint"):
        fingerprint({1})
