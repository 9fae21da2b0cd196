"""Renamed members keep their earlier names."""

from emdiffuse.core.former_names import FormerName


def test_former_name_reads_and_writes_the_renamed_member():
    class Renamed:
        size = 1
        length = FormerName("size")

    instance = Renamed()
    instance.length = 5
    assert (Renamed.length, instance.length, instance.size) == (1, 5, 5)
