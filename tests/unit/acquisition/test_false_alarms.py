"""A seeded part of the benchmark `false_alarms`: no automatic step touches real data that do not need it."""

import pytest

from benchmarks.quality.false_alarms import STEPS, ask, outcomes
from benchmarks.support.real_data import FILES, Sample, read

pytestmark = pytest.mark.slow
BY_NAME = {file.name.removeprefix("more/"): file for file in FILES}
TOLERATED = {("stripes", "binned"), ("flicker", "enlarged")}
"""Five slices of so small a field give too little evidence for these; see `benchmarks/artefacts.md`."""


def test_intact_real_data_are_left_alone(real_data):
    names = ("medulla_training2_250", "hippocampus_5nm_80x160", "mouse_islet_sem_1024")
    results = list(outcomes(real_data, map(BY_NAME.get, names), seed=0, depth=5))
    assert {each.step for each in results} == set(STEPS)
    assert [each for each in results if each.failure and (each.step, each.variation) not in TOLERATED] == []


def test_the_benchmark_notices_when_a_step_acts(real_data):
    stack = 255 - read(real_data, BY_NAME["medulla_validation_far_250"])[:24:4, :200, :200]
    stack[2, 90:110] //= 8
    stack[4] = 255 - stack[4]
    acted = {step for step, failure in ask(Sample(stack, 4, False)).items() if failure}
    assert acted >= {"odd slices", "damage reported", "damage filled", "polarity"}
