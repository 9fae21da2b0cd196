"""The report says what each stage cost."""

from emdiffuse.evaluation.report import pipeline


def test_stages_add_up_the_times_of_their_rules():
    times = [("acquire", 2, None), ("plan", 1, None), ("restore", 60, 200), ("stitch", 10, 300)]
    times = [dict(zip(("stage", "seconds", "memory"), row, strict=True)) for row in times]
    rows = [tuple(row.values()) for row in pipeline.pipeline_rows(times)]
    assert rows == [("Acquire", "0:02", None), ("Restore", "1:11", 300)]
