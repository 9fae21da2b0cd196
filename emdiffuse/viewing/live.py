"""Progressive display of a restoration: a placeholder at once, restored voxels as they are computed.

The view is divided into parts. Each shows the nearest measured voxels first, then an interpolated preview,
then the result. Background threads work outwards from the centre of the view, and cancel parts that have left
it. A viewer only takes what is ready, so it may call from its drawing thread.

A *box* is a tuple of slices (z, y, x), in restored voxels. An *output* is one image of a restoration:
"restored", "uncertainty", or "removed", which is the input of a denoiser minus its result.
"""

import atexit
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil, dist
from typing import Any
from weakref import WeakSet

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, overlapping_cells, overlaps, relative_to, shape_of
from emdiffuse.core.tiles import Bounds
from emdiffuse.restoration.running.on_demand import RestoredVolume, cache_key
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.progress import WorkCancelled, logger
from emdiffuse.runtime.threads import thread_count
from emdiffuse.runtime.wording import plural

PART_SIDE = 256
"""Side of a part, in pixels."""
REDRAW_SECONDS = 0.25
"""Seconds between updates of the view."""
REMOVED_DISPLAY_FRACTION = 0.25
"""Display range of the output "removed" on either side of 0, as a fraction of the input's display range."""


@dataclass(eq=False)
class ViewRegion:
    """A part of the view, with its preview or its final values once they are computed.

    * claimed: whether a thread is computing it, or has finished it.
    """

    box: Box
    values: NDArray[Any] | None = None
    final: bool = False
    claimed: bool = False

    def distance_to(self, point: Sequence[float]) -> float:
        """Return the distance of its centre from a point (z, y, x) or (y, x)."""
        return dist([(side.start + side.stop) / 2 for side in self.box[-len(point) :]], point)


class LiveView:
    """An output of a restoration that is computed in the background while it is viewed.

    The viewer sets two callbacks: `centre` returns the voxel at the centre of the view, and `on_change` is
    called from a background thread when there is something new to draw.
    """

    def __init__(self, volume: RestoredVolume, output: str = "restored") -> None:
        self.volume = volume
        self.output = output
        self.shape = volume.plan.shape
        self.dtype = volume.source.header.array.dtype if output == "restored" else np.dtype(np.float32)
        self.centre: Callable[[], Sequence[float]] = lambda: [n / 2 for n in self.shape]
        self.on_change: Callable[[], object] = lambda: None
        # A part is as deep as the distance between two measured slices.
        self._part_shape = (ceil(volume.plan.grid.z.factor), PART_SIDE, PART_SIDE)
        self._visible: dict[Bounds, ViewRegion] = {}
        # The number of running threads, by their function and its arguments; see `_spawn`.
        self._thread_counts: Counter[tuple[Any, ...]] = Counter()
        self._error = ""
        self._needs_redraw = False
        self._condition = threading.Condition()  # its lock guards the parts and the thread counts
        _OPEN_VIEWS.add(self)

    def request(self, box: Box, timeout: float) -> NDArray[Any]:
        """Schedule a box, and return the best values available within `timeout` seconds."""
        boxes = self._split(box)
        with self._condition:
            new_parts = {key: ViewRegion(part) for key, part in boxes.items() if key not in self._visible}
            if new_parts:
                self._visible |= new_parts
                self._error = ""
                self._needs_redraw = True
                self._spawn(self._compute_parts, True)  # previews
                self._spawn(self._redraw)
            parts = [self._visible[key] for key in boxes]
            self._condition.wait_for(lambda: all(part.values is not None for part in parts), timeout)

        # Assemble the box from its parts.
        result = np.empty(shape_of(box), self.dtype)
        for part in parts:
            values = self._placeholder(part.box) if part.values is None else part.values
            overlap = intersect(box, part.box)
            result[relative_to(overlap, box)] = values[relative_to(overlap, part.box)]
        return result

    def retain(self, boxes: Iterable[Box]) -> None:
        """Drop all parts outside the given boxes, and cancel their work."""
        keys = {key for box in boxes for key in self._split(box)}
        with self._condition:
            self._visible = {key: part for key, part in self._visible.items() if key in keys}

    def close(self, timeout: float = 20) -> None:
        """Cancel all work, and wait for the running network evaluations."""
        self.retain([])
        with self._condition:
            self._condition.wait_for(lambda: not self._thread_counts.total(), timeout)

    def status(self) -> str:
        """Return a message about the progress of the current view."""
        with self._condition:
            remaining = sum(not part.final for part in self._visible.values())
        if remaining:
            return f"Restoring what you see: {plural(remaining, 'part')} left"
        return self._error or "What you see is restored."

    def _split(self, box: Box) -> dict[Bounds, Box]:
        """Cover a box with parts on a fixed grid. If the box is a single plane, so are its parts."""
        lengths = zip(shape_of(box), self._part_shape, strict=True)
        cell = [1 if length == 1 else side for length, side in lengths]
        return {cache_key(part): part for _, part in overlapping_cells(box, cell, self.shape)}

    def _placeholder(self, box: Box) -> NDArray[Any]:
        """Return the nearest measured voxels; zeros for outputs that the input does not have."""
        if self.output != "restored":
            return np.zeros(shape_of(box), self.dtype)
        plan = self.volume.plan
        source = self.volume.source.header.array
        # Along each axis, find the index of the measured voxel that is nearest to each restored one.
        slices = np.array([plan.grid.z.nearest(z) for z in range(box[0].start, box[0].stop)])
        indices = [slices, *(np.arange(side.start, side.stop) // plan.scale for side in box[1:])]
        # Read the bounding box of these voxels, and repeat them to fill the restored grid.
        values = source[tuple(slice(int(index[0]), int(index[-1]) + 1) for index in indices)]
        return values[np.ix_(*(index - index[0] for index in indices))]

    def _spawn(self, target: Callable[..., None], *arguments: Any, limit: int = 1) -> None:
        """Start a thread unless `limit` of its kind are running; the caller holds the lock."""
        if self._thread_counts[target, *arguments] < limit:
            self._thread_counts[target, *arguments] += 1
            threading.Thread(target=target, args=arguments, daemon=True).start()

    def _compute_parts(self, preview: bool) -> None:
        """Compute previews or final values of the visible parts, nearest to the centre first."""
        while True:
            centre = self.centre()
            with self._condition:
                unclaimed = (part for part in self._visible.values() if not part.claimed)
                # A part without values waits for its preview, and one with a preview for its final values.
                waiting = [part for part in unclaimed if (part.values is None) == preview]
                if not waiting:
                    self._thread_counts[self._compute_parts, preview] -= 1
                    self._condition.notify_all()
                    return
                part = min(waiting, key=lambda region: region.distance_to(centre))
                part.claimed = True
            values, final = self._compute(part, preview)
            with self._condition:
                part.values = values
                part.final = final
                part.claimed = final  # an unfinished part is released for the next stage
                self._needs_redraw = True
                self._condition.notify_all()
                self._spawn(self._redraw)
                if not final:
                    self._spawn(self._compute_parts, False, limit=thread_count(4))  # final values

    def _compute(self, part: ViewRegion, preview: bool) -> tuple[NDArray[Any] | None, bool]:
        """Return new values for a part, and whether they are final."""
        try:
            missing = self.volume.missing(part.box)  # the boxes of the network's tiles that are not cached
            if preview and missing:
                return self.volume.preview(self.output, part.box), False
            on_progress = partial(self._cancel_if_hidden, [part.box, *missing])
            return self.volume.read(self.output, part.box, on_progress), True
        except WorkCancelled:
            return part.values, False
        except Exception as error:  # includes running out of memory, and interpreter shutdown
            self._error = str(error) if isinstance(error, EmdiffuseError) else f"internal error: {error!r}"
            logger.debug("a part was not restored", exc_info=True)
            return self._placeholder(part.box), True

    def _cancel_if_hidden(self, boxes: Sequence[Box], tiles: int) -> None:
        """Cancel the work if none of the boxes is still in view. As a progress callback, it gets `tiles`."""
        with self._condition:
            if not any(overlaps(box, part.box) for box in boxes for part in self._visible.values()):
                raise WorkCancelled

    def _redraw(self) -> None:
        """Call `on_change`, at a limited rate, for as long as new values arrive."""
        while True:
            time.sleep(REDRAW_SECONDS)
            with self._condition:
                if not self._needs_redraw:
                    self._thread_counts[self._redraw,] -= 1
                    self._condition.notify_all()
                    return
                self._needs_redraw = False
            self.on_change()


_OPEN_VIEWS: WeakSet[LiveView] = WeakSet()


@atexit.register
def close_all_views() -> None:
    """Stop all background threads; PyTorch aborts the process if one is still computing at exit."""
    for view in list(_OPEN_VIEWS):
        view.close()
