"""Solve for an affine transform and a smooth mesh for each slice.

A position p of the aligned stack lies in the stored slice at::

    mirror  rotation  exp(strain)  (p + mesh(p) + shift)

Each part is found from the steps that the previous ones leave; see `trajectory`. The mesh is divided into
blocks, and these into bands of wavelengths. A band moves only if it zigzags from slice to slice, which tissue
does not, so broad warps are removed while an oblique process keeps its slope.
"""

from __future__ import annotations

import base64
import zlib
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Any, NamedTuple

import numpy as np
import scipy.fft
from numpy.typing import NDArray
from scipy.ndimage import binary_erosion, convolve1d, gaussian_filter, uniform_filter

from emdiffuse.imaging.slice_matching.patches import CHANCE, MIN_ERROR, Matches, Values
from emdiffuse.imaging.warping import about_centre, smoothed
from emdiffuse.registration.stacks.fine_shift import steadied
from emdiffuse.registration.stacks.measuring import SMALL_FIELD, STRETCH, Measurements
from emdiffuse.registration.stacks.motion_model import DISPLACED
from emdiffuse.registration.stacks.trajectory import Chain, Path, Trajectory, fading_windows
from emdiffuse.runtime.journal import Journal
from emdiffuse.stores.transforms import BEND_STEP, Transforms

NODE_SPACING = 48
"""Largest distance between the nodes of a mesh, in binned pixels. With 64, 40 % more of a warp remains."""
BLOCK = 8
"""Number of nodes by which the blocks of a mesh advance."""
WAVELENGTHS = (20, 10, 6.5, 4.5, 3)
"""Borders between the bands of a mesh, in nodes."""
CAUTION = 2
"""Factor on the penalties of deformations. With a factor of 1, a mesh bent aligned medulla by 3 pixels."""
NODE_SIGMA, NODE_ERROR = 0.5, 0.4
"""Width in patches of the mean that a node takes, and its standard error relative to that of one patch."""
NODE_VARIANCE = 3.0
"""Most variance of erratic tissue at a node, in squared standard errors. Without it, warps hide in tissue."""
CERTAINTY = (5.0, 8.0)
"""Standard errors by which the offsets of a region must exceed the tolerance, summed along z.

They are not squared, since single links have errors of up to 5. In fields of 112 to 250 pixels at factors of
up to 6, aligned medulla mostly has 0, and a jitter of 2 pixels has 15 or more. The limit rises with the
length of a stack, which sums more errors; 99 aligned draws of `sweep` with ten slices had at most 3.3.
"""
DEFORMED = 2 * DISPLACED
"""Standard errors that a rotation or deformation needs, as it has more ways to fit the tissue."""
WITH_PARTS = 2
"""Multiple of the `smallest_field` from which a mesh or a fold can be resolved."""
UNDERSTATED = 1.5
"""Factor on the errors in a field that is too small to judge. Medulla at a factor of 10 needs 1.4."""
TISSUE_SCATTER = 0.3
"""Scatter of the patches of aligned medulla, in pixels per pixel of spacing."""
PRECISION = 1 / 8
"""Precision in pixels of a long stack, by which a changed slice leaves most transforms as they are."""
LARGE_ANGLE = np.deg2rad(2)
"""Rotation that even the method `shift` undoes."""
REGION, MAX_REGIONS = 5, 8
"""Smallest side in nodes of the regions that are reported, and their largest number along a side."""
SHIFT, ANGLE, STRAIN = slice(0, 2), slice(2, 3), slice(3, 7)
"""Positions among the parameters of a slice, which are all in pixels at its edge."""


@dataclass(frozen=True)
class Settings:
    """What an alignment may do; see `align_stack.aligned`."""

    spacing: float
    method: str = "elastic"
    tolerance: float = 1.0
    drift: str = "keep"
    any_angle: bool = True
    pixel_size: float | None = None


class Survey(NamedTuple):
    """What the measurements say about each region (z, rows, columns) of the slices, in pixels.

    * moves: how far the transforms move it.
    * offsets: how far they move it relative to the middle between its neighbours.
    * residuals: how far it lies from that middle afterwards, beyond what tissue explains.
    * matches: its correlation with the earlier slice.
    """

    moves: Values
    offsets: Values
    residuals: Values
    matches: Values


class Solution(NamedTuple):
    """The transforms of a stack, its survey, and the steps (z, 2) that remain from the previous slices."""

    transforms: Transforms
    survey: Survey
    steps: Values


def smallest_field(spacing: float) -> float:
    """Return the minimum field side at which alignment can be judged, for a slice spacing in pixels."""
    return 24 * max(spacing, 1.0) + 40


def solve(links: Measurements, settings: Settings, journal: Journal) -> Solution:
    """Solve each window of a stack, and fade them into each other."""
    frame = _Frame(*journal.once("frame", partial(_frame, links)))
    windows = fading_windows(links.depth)

    def affine_paths() -> list[Path]:
        angles = Trajectory(settings.tolerance)
        shifts = Trajectory(settings.tolerance, removes_drift=settings.drift == "remove")
        return [_Window(links, frame, zs, settings).affine(angles, shifts) for zs, _ in windows]

    paths = journal.once("affine", affine_paths)

    def solved(n: int) -> tuple[Any, ...]:
        return journal.once(
            f"window-{n}", lambda: _Window(links, frame, windows[n][0], settings).finished(Path(*paths[n]))
        )

    if journal.folder:  # workers share the windows, whose records are then read one at a time
        journal.map("solved", lambda ns: [bool(solved(n)) for n in ns], len(windows), "solving", "window")
    nodes = _nodes(links)
    parameters = np.zeros((links.depth, STRAIN.stop))
    bends = np.zeros((links.depth, 2, *nodes.shape[:2]), np.float32)
    survey = np.zeros((links.depth, len(Survey._fields), *map(len, _regions(nodes.shape[:2]))))
    steps = np.zeros((links.depth, 2))
    for n, (zs, weights) in enumerate(windows):
        text, *others = solved(n)
        mesh = np.frombuffer(zlib.decompress(base64.b64decode(text)), np.float16).reshape(bends[zs].shape)
        for total, part in zip((bends, parameters, survey, steps), (mesh, *others), strict=True):
            total[zs] += (weights * part.T).T
    if len(windows) > 1:
        parameters = np.rint(parameters / PRECISION) * PRECISION + 0.0
    return Solution(_transforms(links.size, frame, parameters, bends), Survey(*survey.swapaxes(0, 1)), steps)


class _Frame(NamedTuple):
    """For each slice, its place in the right order, whether it is mirrored, and the angle of its link."""

    ranks: NDArray[np.int64]
    mirrored: NDArray[np.bool_]
    turns: Values


def _frame(links: Measurements) -> _Frame:
    """Follow the links through a stack; a slice without one lies like most of its predecessors."""
    ranks = np.arange(links.depth)
    mirrored = np.zeros(links.depth, np.bool_)
    angles, turns = np.zeros((2, links.depth))
    for z in range(1, links.depth):
        link = links[z]
        recent = slice(max(z - 7, 0), z)
        mirrored[z] = mirrored[recent].mean() > 0.5
        angles[z] = np.median(angles[recent])
        if link.matches:
            mirrored[z] = mirrored[link.earlier] ^ (np.linalg.det(link.matches.linear) < 0)
            linear = _mirror(mirrored[z]) @ link.matches.linear @ _mirror(mirrored[link.earlier])
            (yy, yx), (xy, xx) = linear * np.square(links.size)  # the longer side tells the angle better
            turn = np.arctan2(yx - xy, yy + xx)
            # A slice that lies upside down must not add a whole turn to all later ones.
            turns[z] = turn - 2 * np.pi * np.rint((angles[link.earlier] + turn - angles[z]) / (2 * np.pi))
            angles[z] = angles[link.earlier] + turns[z]
        if link.is_swapped and ranks[z - 1] == z - 1:
            ranks[[z - 1, z]] = z, z - 1
    if mirrored[:STRETCH].mean() > 0.5:
        return _Frame(ranks, ~mirrored, -turns)
    return _Frame(ranks, mirrored, turns)


class _Window:
    """The links among some slices of a stack."""

    def __init__(self, links: Measurements, frame: _Frame, zs: slice, settings: Settings) -> None:
        self.size = links.size
        self.nodes = _nodes(links)
        self.settings = settings
        self.is_large = np.prod(self.size) >= smallest_field(settings.spacing) ** 2
        self.ranks = frame.ranks[zs]
        self.mirrored = frame.mirrored[zs]
        self.turns = frame.turns[zs]
        self.matches: list[Matches] = []
        self.refinements = []
        pairs = []
        for z in range(zs.start, zs.stop):
            link = links[z]
            if link.matches and link.earlier >= zs.start:
                self.matches.append(link.matches)
                self.refinements.append(link.refinement)
                pairs.append((link.earlier - zs.start, z - zs.start))
        self.pairs = pairs
        # Only a slice between two others with tissue can be off its neighbours.
        has_tissue = [links[z].has_tissue and not links[z].is_blank for z in range(zs.start, zs.stop)]
        self.is_inner = binary_erosion(has_tissue)
        self.errors = np.hypot([matches.spread.error for matches in self.matches], MIN_ERROR)
        self.chain = Chain(pairs, self.ranks, settings.spacing)

    def affine(self, angles: Trajectory, shifts: Trajectory) -> Path:
        """Return the path of all parameters, by which the trajectories are extended."""
        chain = self.chain
        settings = self.settings
        parameters = np.zeros((len(self.ranks), STRAIN.stop))
        half = np.divide(self.size, 2)
        spreads = [matches.spread for matches in self.matches]
        errors = self.errors
        levers = np.reshape([each.levers for each in spreads], (-1, 2))
        tissue = partial(chain.tissue, coherence=max((each.independent for each in spreads), default=1))

        steps = half.max() * self.turns[chain.later, None]
        turn_errors = errors * half.max() / np.hypot(*levers.T)
        turning = angles.extend(chain, steps, tissue(turn_errors))
        parameters[:, ANGLE] = turning.total
        if settings.method == "shift":
            parameters[np.abs(parameters) < LARGE_ANGLE * half.max()] = 0
        resting = np.zeros_like(parameters)
        resting[:, ANGLE] = turning.resting * (parameters[:, ANGLE] != 0)
        isolated = np.zeros_like(parameters)
        isolated[:, ANGLE] = turning.isolated * (parameters[:, ANGLE] != 0)

        if settings.method in ("affine", "elastic") and self.is_large:
            linears = _linears(self.size, self.mirrored, parameters)
            between = np.reshape([matches.linear for matches in self.matches], (-1, 2, 2))
            change = np.linalg.solve(linears[chain.later], between @ linears[chain.earlier]) - np.eye(2)
            strains = (change - change @ change / 2) * half  # the logarithm
            candidates = chain.candidates(CAUTION, "jitter", "displaced", "jump")
            for n, (row, column) in enumerate(np.ndindex(2, 2), STRAIN.start):
                components = tissue(errors * half[column] / levers[:, column])
                series = strains[:, row, [column]]
                parameters[:, [n]], isolated[:, [n]] = chain.fleeting(series, components, candidates)

        inverses = np.linalg.inv(_linears(self.size, self.mirrored, parameters))
        steps = np.zeros((len(self.pairs), 2))
        refinements = self._steady_refinements()
        for n, (earlier, later) in enumerate(self.pairs):
            centre = spreads[n].centre
            found = self.matches[n].affine(centre) + refinements[n]
            steps[n] = inverses[later] @ found - inverses[earlier] @ centre
        slope = chain.slope(float(np.median(errors)) if self.pairs else MIN_ERROR)
        shifting = shifts.extend(chain, steps, [*tissue(errors), slope])
        parameters[:, SHIFT] = shifting.total
        resting[:, SHIFT] = shifting.resting
        isolated[:, SHIFT] = shifting.isolated
        return Path(parameters, resting, isolated, turning.wanders or shifting.wanders)

    def _steady_refinements(self) -> Values:
        refinements = np.array(self.refinements)
        chain = self.chain
        is_joint = (chain.later[:-1] == chain.earlier[1:]) & (np.diff(chain.gaps[:, 0]) == 0)
        if np.prod(self.size) > SMALL_FIELD or not is_joint.any():
            return refinements
        return steadied(refinements, self.errors, self.matches, np.flatnonzero(is_joint).tolist())

    def finished(self, path: Path) -> tuple[str, Values, Values, Values]:
        """Return the packed meshes, and the parameters, survey and remaining step of each slice."""
        nodes = self.nodes
        origins = self._origins(path.total, nodes)
        steps, correlations = self._steps(path.total, nodes, origins)
        mesh, isolated_mesh = np.zeros((2, *origins.shape))
        is_matched = correlations > CHANCE
        has_tissue = np.asarray(is_matched.any(0))
        side = np.sqrt(np.prod(self.size) * has_tissue.mean())
        has_parts = side >= WITH_PARTS * smallest_field(self.settings.spacing)
        if self.settings.method == "elastic" and has_parts and self.pairs:
            # Away from the tissue, a step is only the extrapolation of an affine map.
            nearby = gaussian_filter(1.0 * is_matched[self.chain.later], 0.7, axes=(1, 2))[..., None]
            common = self._mean_steps(steps, correlations)[:, None, None]
            mesh, isolated_mesh = self._meshes(common + (steps - common) * (3 * nearby - 0.3).clip(0, 1))

        errors = self._regional_errors(has_tissue)
        parameters, mesh = self._needed(path, mesh, isolated_mesh, has_tissue, errors)
        moves = self._origins(parameters, nodes) + mesh - nodes
        steps += self.chain.steps_of(origins - nodes - moves)

        offsets = self._offsets(moves, has_tissue)
        residuals = (self._residuals(steps, is_matched) - 2 * errors).clip(0)
        survey = [_pooled(np.maximum, each) for each in (_lengths(moves), offsets, residuals)]
        survey.append(_pooled(np.add, correlations) / _pooled(np.add, 1.0 * (correlations != 0)).clip(1))
        remaining = np.zeros((len(self.ranks), 2))
        remaining[self.chain.later] = self._mean_steps(steps, correlations)
        packed = zlib.compress(np.moveaxis(mesh, -1, 1).astype(np.float16).tobytes(), 1)
        return base64.b64encode(packed).decode(), parameters, np.stack(survey, 1), remaining

    def _needed(
        self, path: Path, mesh: Values, isolated_mesh: Values, has_tissue: NDArray[np.bool_], errors: Values
    ) -> tuple[Values, Values]:
        """Return the parameters and meshes that the evidence calls for.

        Single displaced slices are moved back first. The others rest unless regions nearby are still off by
        more than the tolerance, beyond doubt. Even then, all of them move only if most of them are off.
        """
        if path.wanders:
            return path.total, mesh
        origins = partial(self._origins, nodes=self.nodes)
        tolerance = self.settings.tolerance
        # A slice with a single link has no second neighbour to confirm its move.
        link_counts = np.bincount(np.ravel(self.pairs).astype(int), minlength=len(errors))[:, None, None]
        doubts = np.where(link_counts > 1, errors, 2 * errors)

        def is_certain(moves: Values, standard_errors: float = DISPLACED) -> NDArray[np.bool_]:
            limits = tolerance + standard_errors * doubts
            return np.asarray((_regional(moves, has_tissue) > limits).any((1, 2)))

        displaced = path.resting + path.isolated
        shifted = path.resting.copy()
        shifted[:, SHIFT] += np.rint(path.isolated[:, SHIFT])  # whole pixels keep the measured values
        is_shifted = is_certain(origins(shifted) - origins(path.resting))
        is_deformed = is_certain(origins(displaced) + isolated_mesh - origins(shifted), DEFORMED)
        sparse = np.select([is_deformed[:, None], is_shifted[:, None]], [displaced, shifted], path.resting)
        sparse_mesh = isolated_mesh * is_deformed[:, None, None, None]

        remaining = origins(path.total) + mesh - origins(sparse) - sparse_mesh
        # Tissue imitates a rotation or a deformation more easily than a shift, so these count half.
        shifts = np.broadcast_to((path.total - sparse)[:, None, None, SHIFT], remaining.shape)
        offsets = np.stack([self._offsets(each, has_tissue) for each in (remaining, shifts)])
        excess = (offsets - tolerance).clip(0).mean(0) / errors
        is_evident = _nearby_sums(excess) >= np.interp(len(excess), (2, STRETCH), CERTAINTY)
        jitter = origins(path.total) + mesh - origins(displaced) - isolated_mesh
        # In a small field, the motion of tissue alone puts most slices beyond the tolerance.
        is_off = self._offsets(jitter, has_tissue) > tolerance + (0 if self.is_large else errors)
        is_common = _nearby_sums(is_off) >= _nearby_sums(self.is_inner[:, None, None]) / 2
        moves = is_evident & (is_common | is_certain(remaining))
        parameters = np.where(moves[:, None], path.total, sparse)
        return parameters, np.where(moves[:, None, None, None], mesh, sparse_mesh)

    def _regional_errors(self, has_tissue: NDArray[np.bool_]) -> Values:
        """Return the standard errors (slices, 1, 1) of a region's offset, from each slice's worst link."""
        regions = max(has_tissue.sum() / (REGION + 1) ** 2, 1)
        errors = np.full((len(self.ranks), 1, 1), MIN_ERROR)
        for pair, matches in zip(self.pairs, self.matches, strict=True):
            np.maximum.at(errors, list(pair), matches.spread.error * np.sqrt(regions))
        return errors if self.is_large else UNDERSTATED * errors

    def _offsets(self, moves: Values, has_tissue: NDArray[np.bool_]) -> Values:
        """Return how far (RMS) the tissue around each node moves, relative to the neighbouring slices."""
        return _regional(self._zigzag(self.chain.steps_of(moves)), has_tissue)

    def _residuals(self, steps: Values, is_matched: NDArray[np.bool_]) -> Values:
        """Return how far the region around each node zigzags, beyond what its tissue would."""
        offsets = self._zigzag(np.where(is_matched[self.chain.later, ..., None], steps, np.nan))
        means = uniform_filter(np.nan_to_num(offsets), REGION, axes=(1, 2))
        return _lengths(means) - TISSUE_SCATTER / 2 * self.chain.spacing

    def _mean_steps(self, steps: Values, correlations: Values) -> Values:
        weights = correlations[self.chain.later, ..., None] ** 2 + 1e-9
        return np.asarray((weights * steps).sum((1, 2)) / weights.sum((1, 2)))

    def _origins(self, parameters: Values, nodes: Values) -> Values:
        """Return where the nodes lie in each stored slice, without a mesh."""
        linears = _linears(self.size, self.mirrored, parameters)
        return (nodes + parameters[:, None, None, SHIFT]) @ linears.swapaxes(1, 2)[:, None]

    def _steps(self, parameters: Values, nodes: Values, origins: Values) -> tuple[Values, Values]:
        """Return the steps (links, rows, columns, 2) that remain at the nodes, and each slice's match."""
        inverses = np.linalg.inv(_linears(self.size, self.mirrored, parameters))
        steps = np.zeros((len(self.pairs), *nodes.shape))
        correlations = np.zeros(origins.shape[:3])
        for step, (earlier, later), matches in zip(steps, self.pairs, self.matches, strict=True):
            found = matches.affine(origins[earlier]) + matches.warps(origins[earlier], NODE_SIGMA)
            step[:] = (found - origins[later]) @ inverses[later].T
            correlations[later] = matches.grid.sample(
                smoothed(matches.correlations, NODE_SIGMA), origins[earlier]
            )
        return steps, correlations

    def _meshes(self, steps: Values) -> Values:
        """Return the total and the isolated displacements (2, slices, rows, columns, 2) of the nodes."""
        chain = self.chain
        # Warps scatter the patches too, and must not count as tissue. Unlike tissue, they are smooth.
        scatters = np.array([matches.spread.scatter for matches in self.matches])
        limits = np.maximum([matches.roughness for matches in self.matches], TISSUE_SCATTER * chain.spacing)
        errors = np.hypot(NODE_ERROR * scatters.clip(max=limits), MIN_ERROR)
        steepest = float(chain.spacing / np.median(errors)) ** 2
        tissue = chain.tissue(errors, BLOCK**2 * steepest, NODE_VARIANCE * self.matches[0].grid.overlap)
        meshes = np.zeros((2, len(self.ranks), *steps.shape[1:]))
        candidates = chain.candidates(CAUTION, "jitter", "displaced")
        blocks = product(*(fading_windows(n, BLOCK) for n in steps.shape[1:3]))
        for (rows, along_y), (columns, along_x) in blocks:
            waves = scipy.fft.dctn(steps[:, rows, columns], axes=(1, 2), norm="ortho")
            y, x = (np.arange(n) / (2 * n) for n in waves.shape[1:3])
            bands = np.digitize(np.hypot(y[:, None], x), np.divide(1, WAVELENGTHS))
            solved = np.zeros((*meshes.shape[:2], *waves.shape[1:]))
            for band in np.unique(bands):
                series = waves[:, bands == band].reshape(len(steps), -1)
                motions = chain.fleeting(series, tissue, candidates)
                solved[:, :, bands == band] = motions.reshape(*meshes.shape[:2], -1, 2)
            block = scipy.fft.idctn(solved, axes=(2, 3), norm="ortho")
            meshes[:, :, rows, columns] += np.outer(along_y, along_x)[..., None] * block
        meshes[_lengths(meshes).max((2, 3)) < self.settings.tolerance / 2] = 0
        return meshes

    def _zigzag(self, steps: Values) -> Values:
        """Return each slice's offset from the line between its neighbours, given the steps of the links."""
        chain = self.chain
        slopes = (steps.T / chain.gaps[:, 0]).T
        offsets = np.zeros((len(self.ranks), *steps.shape[1:]))
        inner, arriving, leaving = np.intersect1d(chain.later, chain.earlier, return_indices=True)
        offsets[inner] = (slopes[arriving] - slopes[leaving]) / 2
        return offsets


def _nodes(links: Measurements) -> Values:
    """Return the positions (rows, columns, 2) of the nodes of a mesh, which include the corners."""
    spacing = NODE_SPACING * links.binning
    lines = [np.linspace(1 - n, n - 1, -(-n // spacing) + 1) / 2 for n in links.size]
    return np.stack(np.meshgrid(*lines, indexing="ij"), -1)


def _nearby_sums(values: NDArray[Any]) -> Values:
    """Sum values (slices, rows, columns) over the slices around each one, and return the largest sums."""
    return np.asarray(convolve1d(1.0 * values, np.ones(STRETCH + 1), axis=0, mode="constant").max((1, 2)))


def _regional(moves: Values, has_tissue: NDArray[np.bool_]) -> Values:
    """Return the RMS of moves (slices, rows, columns, 2) in the tissue around each node."""
    # The outer nodes lie on the very edge, where they exaggerate a rotation or a strain.
    inner = gaussian_filter(moves, 0.7, axes=(1, 2))
    sums = uniform_filter(has_tissue * _lengths(inner) ** 2, REGION, axes=(1, 2)).clip(0)
    shares = uniform_filter(1.0 * has_tissue, REGION).clip(1e-6)
    return np.asarray(has_tissue * np.sqrt(sums / shares))


def _regions(nodes: tuple[int, ...]) -> list[NDArray[np.int64]]:
    """Return the first node of each region, along y and along x."""
    counts = np.clip(np.array(nodes) // REGION, 1, MAX_REGIONS)
    return [np.arange(count) * n // count for n, count in zip(nodes, counts, strict=True)]


def _pooled(combine: np.ufunc, values: Values) -> Values:
    rows, columns = _regions(values.shape[1:])
    return combine.reduceat(combine.reduceat(values, rows, 1), columns, 2)


def _lengths(motions: Values) -> Values:
    return np.hypot(motions[..., 0], motions[..., 1])


def _mirror(is_mirrored: bool) -> Values:
    return np.diag([1.0, -1.0 if is_mirrored else 1.0])


def _linears(size: tuple[int, int], mirrored: NDArray[np.bool_], parameters: Values) -> Values:
    """Return the linear maps (slices, 2, 2) of positions (y, x)."""
    angles = parameters[:, ANGLE] / (max(size) / 2)
    linears = np.hstack([np.cos(angles), np.sin(angles), -np.sin(angles), np.cos(angles)]).reshape(-1, 2, 2)
    linears[mirrored, 1] *= -1
    strains = parameters[:, STRAIN].reshape(-1, 2, 2) / np.divide(size, 2)
    return np.asarray(linears @ (np.eye(2) + strains + strains @ strains / 2))


def _transforms(
    size: tuple[int, int], frame: _Frame, parameters: Values, bends: NDArray[np.float32]
) -> Transforms:
    """Return the transforms for the parameters and meshes of the stored slices."""
    matrices = np.empty((len(parameters), 3, 3))
    for z, linear in enumerate(_linears(size, frame.mirrored, parameters)):
        matrices[z] = about_centre(size, linear[::-1, ::-1], (linear @ parameters[z, SHIFT])[::-1])
        bends[z] = np.rint(bends[z] / BEND_STEP) * BEND_STEP + 0.0
    # Slices that are aligned as they lie were most likely recorded in order.
    moves = np.asarray(parameters.any(1))
    order = np.where(moves | moves[frame.ranks], frame.ranks, np.arange(len(moves)))
    swapped = np.flatnonzero(order != np.arange(len(order)))
    bends[swapped] = bends[order[swapped]]
    if not bends.any():
        bends = bends[..., :2, :2].copy()
    return Transforms(size, matrices[order], bends, tuple(order.tolist()))
