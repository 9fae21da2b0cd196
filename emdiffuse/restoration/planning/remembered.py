"""Judge the slices of a long stack without measuring those again that a change has left alone."""

from __future__ import annotations

from functools import partial

from emdiffuse.restoration.corrections.trust import Measurement, SliceTrust
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.runtime.memory import Memory
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.volume import Volume

STRETCH = 32
"""Slices whose measurements are remembered together."""


class RememberedTrust(SliceTrust):
    """A `SliceTrust` for all slices of a stored volume, which keeps its measurements in a `memory`."""

    def __init__(self, plan: Plan, volume: Volume, digests: list[str], memory: Memory) -> None:
        super().__init__(plan, lambda z: volume)
        self.volume = volume
        self.digests = digests
        self.memory = memory
        self._stretches: Memo[list[Measurement]] = Memo(2)

    def _measure(self, z: int) -> Measurement:
        number, offset = divmod(z, STRETCH)
        return self._stretches.get(number, partial(self._recall, number))[offset]

    def _recall(self, number: int) -> list[Measurement]:
        """Return the measurements of a stretch."""
        start = number * STRETCH
        zs = range(start, min(start + STRETCH, self.plan.slices))
        measure = super()._measure
        rows = self.memory.recalled(self._inputs_of(zs), lambda: [measure(z) for z in zs])
        return [Measurement(*row) for row in rows]

    def _inputs_of(self, zs: range) -> object:
        """Return all that the measurements of some slices depend on."""
        volume = self.volume
        mask = volume.tissue_mask
        # A slice is compared with its neighbours, and may use the windows of an earlier one.
        first = max(min(zs.start - 1, self._searched_for(zs.start)), 0)
        read = range(first, min(zs.stop + 1, self.plan.slices))
        slices = [(self.digests[z], z in volume.facts.missing) for z in read]
        tissue = None
        if mask is not None:
            tissue = mask.cell, [mask.cells[z // mask.cell[0]] for z in read]
        field = (volume.array.shape[1:], self.plan.shape[1:], volume.valid, volume.array.dtype.name)
        return "noise", zs, read, field, slices, tissue
