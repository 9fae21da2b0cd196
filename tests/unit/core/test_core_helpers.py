"""The small helpers of the core: errors, former names, devices, and the random numbers of a batch."""

import pickle
from pathlib import Path
from unittest.mock import Mock

import pytest
import torch

from emdiffuse.config import Sampler
from emdiffuse.core.devices import dtype_without_tf32, to_device, widest_float_dtype
from emdiffuse.core.errors import DataError
from emdiffuse.core.former_names import FormerName
from emdiffuse.core.process import Draws, after_each_evaluation, report_evaluation, run_sampler, step_count


def test_error_is_one_printable_line_also_in_another_process():
    error = pickle.loads(pickle.dumps(DataError("a\nb\x1b\udcff é", Path("a.tif"))))
    assert (type(error), str(error), error.path) == (DataError, r"a\nb\x1b\udcff é", Path("a.tif"))


def test_former_name_reads_and_writes_the_renamed_member():
    class Renamed:
        size = 1
        length = FormerName("size")

    instance = Renamed()
    instance.length = 5
    assert (Renamed.length, instance.length, instance.size) == (1, 5, 5)


@pytest.mark.parametrize(
    ("name", "exact", "widest", "asynchronous"),
    [
        ("cpu", torch.float32, torch.float64, False),
        ("cuda", torch.float64, torch.float64, True),
        ("mps", torch.float32, torch.float32, False),
    ],
)
def test_types_and_copies_suit_the_device(name, exact, widest, asynchronous):
    device, tensor = torch.device(name), Mock()
    assert (dtype_without_tf32(device), widest_float_dtype(device)) == (exact, widest)
    to_device(tensor, device)
    tensor.to.assert_called_once_with(device, non_blocking=asynchronous)


def test_worker_gets_its_rows_of_the_numbers_of_the_whole_batch():
    def numbers(draws):
        uniform = draws.uniform(2, dtype=torch.float64)
        return draws.normal(3), uniform, draws.integers(5, 500), draws.first(0.5)

    rows = torch.tensor([1, 2, 3])
    whole, own = numbers(Draws(7, 4)), numbers(Draws(7, 4, rows))
    torch.testing.assert_close(own, tuple(values[rows] for values in whole))
    assert own[1].dtype == torch.float64 and own[3].tolist() == [True, False, False]


def test_inner_callback_replaces_the_outer_one_only_within_its_block():
    calls = []
    with after_each_evaluation(lambda: calls.append("outer")):
        with after_each_evaluation(lambda: calls.append("inner")):
            report_evaluation()
        report_evaluation()
    report_evaluation()
    assert calls == ["inner", "outer"]


@pytest.mark.parametrize(("name", "noise_steps"), [("ddpm", [0, 1, 2]), ("ddim", [0])])
def test_sampler_starts_from_the_first_noise_and_reports_each_evaluation(name, noise_steps):
    noise, report = Mock(return_value=torch.ones(1, 2)), Mock()
    with after_each_evaluation(report):
        run_sampler(Sampler(name=name), lambda x, gamma: x, [0.1, 0.5, 0.9], noise)
    assert [call.args[0] for call in noise.call_args_list] == noise_steps
    assert report.call_count == 3


def test_unresolved_sampler_has_no_step_count():
    with pytest.raises(ValueError, match="resolve it"):
        step_count(Sampler())
