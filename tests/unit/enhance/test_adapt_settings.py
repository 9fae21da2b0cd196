"""The amount of data that `adapt` takes suits its time."""

from emdiffuse.enhance.adapt_settings import usable_pair_count
from emdiffuse.enhance.settings import Enhancement


def test_more_time_and_smaller_images_allow_more_pairs():
    def count(minutes, side):
        return usable_pair_count(minutes, side**2, Enhancement(None, device="cpu"))

    assert count(60, 100) > count(10, 100) > count(10, 2000)
    assert count(0.01, 10_000) > 2, "some pairs must be held out"
