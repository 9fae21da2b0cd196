"""The time of a dry run adds up the stages of all restorations, scaled by the slowness of the machine."""

from unittest.mock import Mock

import pytest

from emdiffuse.enhance import forecast_time

BFLOAT16 = "; that is in float32, and with `--precision bfloat16`, it is faster"
IF_ALIGNED = ", and 140 s more if the slices need to be aligned"


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(forecast_time, name, mock)
        return mock

    return install


@pytest.mark.parametrize(
    ("alignments", "gpu_cores", "is_native", "seconds", "remark"),
    [
        ([None], 0, False, 1000 + 2 * (5 + 3), ""),
        (["elastic"], 4, True, 1000 + 2 * (5 + 3 + 70), ""),
        (["if-needed", None], 0, True, 2000 + 2 * (5 + 6), IF_ALIGNED + BFLOAT16),
    ],
)
def test_time_is_the_sum_of_the_stages(alignments, gpu_cores, is_native, seconds, remark, stub, monkeypatch):
    trials = stub("SpeedTrials", Mock(slowness=2, gpu_cores=gpu_cores))
    stub("_restoration_cost", Mock())
    stub("restoring_seconds", 1000)
    stages = {"acquire": 1, "stitch": 2, "motion": 30, "align": 40}
    stub("work_seconds", side_effect=lambda stage, work: stages[stage])
    stub("format_duration", side_effect="{:g} s".format)
    stub("machine", has_native_bfloat16=lambda: is_native, BFLOAT16_GAIN_MESSAGE="it is faster")
    monkeypatch.setattr(forecast_time, "RULES", {"restore": Mock(start=5)})
    forecasts = [Mock(**{"data.decision.alignment": alignment}) for alignment in alignments]
    assert (
        forecast_time.describe_time(forecasts) == f"this would take about {seconds} s on this machine{remark}"
    )
    trials.assert_called_once_with(forecasts[0].data.settings.device, all_threads=True)
