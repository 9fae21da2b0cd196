"""Solve for an affine transform and a smooth mesh for each slice.

A position p of the aligned stack lies in the stored slice at::

    mirror  rotation  exp(strain)  (p + mesh(p) + shift)

Rotation, strain, shift and mesh are solved in this order, each from the motion that the previous ones leave
unexplained. The mesh is divided into blocks, and each block into bands of wavelengths. A band is corrected
only if it zigzags from slice to slice, which tissue does not do. Broad warps are thus removed, while an
oblique neurite keeps its slope. In a field that is too small to judge, the same holds for the whole field.

* A *link* is the match of the patches of two slices, and its *step* is the motion between them.
* A *window* is a run of slices that is solved at once. Windows overlap, and their solutions are blended.
* A *node* is a point of the mesh. Positions are (y, x), in pixels from the centre of the slice.
* The *offset* of a slice is its distance from the midpoint of its two neighbours.
* A *path* holds the parameters of all slices of a window: their `total`, the `resting` position between
  lasting jumps, and the `isolated` moves of single displaced slices. See `trajectory`.

Medulla is the fly brain tissue on which the constants were chosen, and a *factor* is its anisotropy.
"""

import base64
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Any, NamedTuple

import numpy as np
import scipy.fft
from numpy.typing import ArrayLike, NDArray
from scipy.ndimage import binary_erosion, binary_propagation, convolve1d, gaussian_filter, uniform_filter

from emdiffuse.imaging.slice_matching.patches import (
    AFFINE_FIT_PATCHES,
    CHANCE_CORRELATION,
    MIN_SIGNIFICANCE,
    MIN_STEP_ERROR,
    Float64Array,
    PatchMatches,
)
from emdiffuse.imaging.warping import gaussian_blur, homography_about_centre
from emdiffuse.registration.stacks.fine_shift import adjust_refinements
from emdiffuse.registration.stacks.measuring import MAX_REFINED_PIXELS, STRETCH_SLICES, StackMatches
from emdiffuse.registration.stacks.motion_model import MIN_SHIFT_SIGNIFICANCE
from emdiffuse.registration.stacks.trajectory import LinkChain, Trajectory, WindowPath, fading_windows
from emdiffuse.runtime.journal import Journal
from emdiffuse.stores.transforms import MESH_PRECISION, SliceTransforms

NODE_SPACING = 48
"""Largest distance between the nodes of a mesh, in binned pixels. With 64, 40 % more of a warp remains."""
BLOCK_NODES = 8
"""Number of nodes by which the blocks of a mesh advance."""
BAND_WAVELENGTHS = (20, 10, 6.5, 4.5, 3)
"""Borders between the bands of a mesh, in nodes."""
DEFORMATION_PENALTY_FACTOR = 2
"""Factor on the penalties of deformations. With a factor of 1, a mesh bent aligned medulla by 3 pixels."""
NODE_SIGMA = 0.5
"""Width of the weighted mean that gives a node its step, in patches."""
NODE_ERROR = 0.4
"""Standard error of that mean, relative to that of one patch."""
MAX_NODE_VARIANCE = 3.0
"""Largest variance of erratic tissue at a node, in squared standard errors, so that warps stand out."""
MIN_OFFSET_EVIDENCE = (5.0, 8.0)
"""Standard errors by which the offsets of a region must exceed the tolerance, summed along z.

They are not squared, since single links have errors of up to 5. In fields of 112 to 250 pixels at factors of
up to 6, aligned medulla mostly has 0, and a jitter of 2 pixels has 15 or more. The limit rises with the
length of a stack, which sums more errors; 99 aligned draws of `sweep` with ten slices had at most 3.3.
"""
MIN_DEFORMATION_SIGNIFICANCE = 2 * MIN_SHIFT_SIGNIFICANCE
"""Standard errors that a rotation or deformation needs, as it has more ways to fit the tissue."""
MESH_FIELD_MULTIPLE = 2
"""Multiple of the `min_field_side` from which a mesh or a fold can be resolved."""
SMALL_FIELD_ERROR_FACTOR = 1.5
"""Factor on the errors in a field that is too small to judge. Medulla at a factor of 10 needs 1.4."""
TISSUE_SCATTER = 0.3
"""Scatter of the patches of aligned medulla, in pixels per pixel of spacing."""
PARAMETER_PRECISION = 1 / 8
"""Precision in pixels of a long stack, by which a changed slice leaves most transforms as they are."""
LARGE_ANGLE = np.deg2rad(2)
"""Rotation that even the method `shift` undoes."""
REGION_NODES = 5
"""Smallest side of the regions that are reported, in nodes."""
MAX_REGIONS = 8
"""Largest number of such regions along a side."""
SHIFT = slice(0, 2)
"""Position of the shift (y, x) among the parameters of a slice.

Every parameter is expressed as the displacement, in pixels, that it causes at the edge of the slice.
"""
ANGLE = slice(2, 3)
"""Position of the rotation among them."""
STRAIN = slice(3, 7)
"""Position of the four entries of the strain matrix among them."""


@dataclass(frozen=True)
class SolverSettings:
    """What an alignment may do; see `align_stack.aligned`."""

    spacing: float
    method: str = "elastic"
    tolerance: float = 1.0
    drift: str = "keep"
    any_angle: bool = True
    pixel_size: float | None = None

    def keeps_course(self, size: Sequence[int]) -> bool:
        """Return whether all lasting motion stays in a field (y, x), because one organelle can imitate it."""
        return self.drift == "keep" and not can_be_judged(size, self.spacing)


class RegionSurvey(NamedTuple):
    """What the measurements say about each region (z, rows, columns) of the slices, in pixels.

    * moves: how far the transforms move it.
    * offsets: how far they move it relative to the middle between its neighbours.
    * residuals: how far it lies from that middle afterwards, beyond what tissue explains.
    * matches: its correlation with the earlier slice.
    """

    moves: Float64Array
    offsets: Float64Array
    residuals: Float64Array
    matches: Float64Array


class StackSolution(NamedTuple):
    """The result of solving a stack.

    * survey: the displacements and correlations of each region of each slice.
    * steps: the shifts (z, 2) that remain between each slice and the earlier one that it is linked to.
    * removed_drift: the fastest steady drift that the transforms undo, in pixels per slice.
    """

    transforms: SliceTransforms
    survey: RegionSurvey
    steps: Float64Array
    removed_drift: float = 0.0


def min_field_side(spacing: float) -> float:
    """Return the minimum field side at which alignment can be judged, for a slice spacing in pixels."""
    return 24 * max(spacing, 1.0) + 40


def can_be_judged(size: Sequence[int], spacing: float) -> bool:
    """Return whether a field (y, x) is large enough to tell the microscope's motion from that of tissue."""
    return bool(np.prod(size) >= min_field_side(spacing) ** 2)


def solve(links: StackMatches, settings: SolverSettings, journal: Journal) -> StackSolution:
    """Solve each window of a stack, and fade them into each other."""
    orientations = _Orientations(*journal.compute_once("frame", partial(_find_orientations, links)))
    windows = fading_windows(links.depth)

    def affine_paths() -> list[WindowPath]:
        keeps_course = settings.keeps_course(links.size)
        angles = Trajectory(settings.tolerance, keeps_course=keeps_course)
        shifts = Trajectory(settings.tolerance, settings.drift == "remove", keeps_course)
        return [_WindowSolver(links, orientations, zs, settings).affine(angles, shifts) for zs, _ in windows]

    paths = journal.compute_once("affine", affine_paths)

    def solve_window(n: int) -> tuple[Any, ...]:
        return journal.compute_once(
            f"window-{n}",
            lambda: _WindowSolver(links, orientations, windows[n][0], settings).solve_meshes(
                WindowPath(*paths[n])
            ),
        )

    if journal.folder:  # workers share the windows, whose records are then read one at a time
        journal.map(
            "solved", lambda ns: [bool(solve_window(n)) for n in ns], len(windows), "solving", "window"
        )
    # The solutions of the overlapping windows are blended by their weights.
    nodes = _mesh_nodes(links)
    parameters = np.zeros((links.depth, STRAIN.stop))
    bends = np.zeros((links.depth, 2, *nodes.shape[:2]), np.float32)
    region_counts = [len(starts) for starts in _region_starts(nodes.shape[:2])]
    survey = np.zeros((links.depth, len(RegionSurvey._fields), *region_counts))
    steps = np.zeros((links.depth, 2))
    totals: list[NDArray[Any]] = [bends, parameters, survey, steps]
    for n, (zs, weights) in enumerate(windows):
        packed_mesh, *other_parts = solve_window(n)
        mesh_bytes = zlib.decompress(base64.b64decode(packed_mesh))
        mesh = np.frombuffer(mesh_bytes, np.float16).reshape(bends[zs].shape)
        for total, part in zip(totals, (mesh, *other_parts), strict=True):
            total[zs] += (weights * part.T).T  # one weight per slice, along the first axis
    if len(windows) > 1:
        # Adding 0.0 turns -0.0 into 0.0.
        parameters = np.rint(parameters / PARAMETER_PRECISION) * PARAMETER_PRECISION + 0.0
    transforms = _transforms(links.size, orientations, parameters, bends)
    removed_drift = max(WindowPath(*path).drift for path in paths)
    return StackSolution(transforms, RegionSurvey(*survey.swapaxes(0, 1)), steps, removed_drift)


class _Orientations(NamedTuple):
    """The order and orientation of each slice.

    * ranks: its index in the corrected order.
    * mirrored: whether it is mirrored.
    * rotations: its angle relative to the slice that it is linked to, in radians.
    """

    ranks: NDArray[np.int64]
    mirrored: NDArray[np.bool_]
    rotations: Float64Array


def _find_orientations(links: StackMatches) -> _Orientations:
    """Chain the links through a stack, to find the order, mirroring and rotation of each slice.

    A slice without a link is given the typical orientation of the seven slices before it.
    """
    ranks = np.arange(links.depth)
    mirrored = np.zeros(links.depth, np.bool_)
    angles, rotations = np.zeros((2, links.depth))
    for z in range(1, links.depth):
        link = links[z]
        recent = slice(max(z - 7, 0), z)
        mirrored[z] = mirrored[recent].mean() > 0.5
        angles[z] = np.median(angles[recent])
        if link.matches:
            mirrored[z] = mirrored[link.earlier] ^ (np.linalg.det(link.matches.linear) < 0)
            linear = (
                _mirror_matrix(mirrored[z]) @ link.matches.linear @ _mirror_matrix(mirrored[link.earlier])
            )
            rotation = _rotation_angle(linear, links.size)
            # A slice that lies upside down must not add 360 degrees to all later ones.
            rotations[z] = rotation - 2 * np.pi * np.rint(
                (angles[link.earlier] + rotation - angles[z]) / (2 * np.pi)
            )
            angles[z] = angles[link.earlier] + rotations[z]
        if link.is_swapped and ranks[z - 1] == z - 1:
            ranks[[z - 1, z]] = z, z - 1
    # Mirroring is relative to slice 0. If most of the first slices differ from it, slice 0 is the mirrored
    # one.
    if mirrored[:STRETCH_SLICES].mean() > 0.5:
        return _Orientations(ranks, ~mirrored, -rotations)
    return _Orientations(ranks, mirrored, rotations)


def _rotation_angle(linear: Float64Array, size: tuple[int, int]) -> float:
    """Return the angle of a linear map in radians, mainly from the longer side, which measures it better.

    The inverse map counts as much, so that the angles into a compressed slice and out of it cancel.
    """
    directions = []
    for matrix in (linear, np.linalg.inv(linear)):
        (yy, yx), (xy, xx) = matrix * np.square(size)
        directions.append(complex(yy + xx, yx - xy))
    forward, backward = directions
    return float(np.angle(forward + backward.conjugate()))


class _WindowSolver:
    """The links among some consecutive slices of a stack, which are solved together.

    * pairs: the indices (earlier, later) of the two slices of each link, within the window.
    * matches, refinements, errors: for each link, its patch matches, the fine correction of its shift, and
      the standard error of its step.
    * chain: the links as a `LinkChain`, which provides the statistical models of their motion.
    * is_large: whether the field is large enough to judge its alignment.
    """

    def __init__(
        self, links: StackMatches, orientations: _Orientations, zs: slice, settings: SolverSettings
    ) -> None:
        self.size = links.size
        self.nodes = _mesh_nodes(links)
        self.settings = settings
        self.is_large = can_be_judged(self.size, settings.spacing)
        self.ranks = orientations.ranks[zs]
        self.mirrored = orientations.mirrored[zs]
        self.rotations = orientations.rotations[zs]
        self.matches: list[PatchMatches] = []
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
        self.errors = np.hypot([matches.spread.error for matches in self.matches], MIN_STEP_ERROR)
        self.chain = LinkChain(pairs, self.ranks, settings.spacing)

    def affine(self, angles: Trajectory, shifts: Trajectory) -> WindowPath:
        """Return the affine parameters of the slices, and extend the trajectories of angles and shifts."""
        chain = self.chain
        settings = self.settings
        parameters = np.zeros((len(self.ranks), STRAIN.stop))
        half_size = np.divide(self.size, 2)
        spreads = [matches.spread for matches in self.matches]
        errors = self.errors
        radii = np.reshape([spread.radii for spread in spreads], (-1, 2))
        tissue_components = partial(
            chain.tissue, coherence=max((spread.effective_count for spread in spreads), default=1)
        )

        # The rotation is solved first, in pixels at the edge of the slice.
        steps = half_size.max() * self.rotations[chain.later, None]
        angle_errors = errors * half_size.max() / np.hypot(*radii.T)
        rotating = angles.extend(chain, steps, tissue_components(angle_errors))
        parameters[:, ANGLE] = rotating.total
        if settings.method == "shift":
            parameters[np.abs(parameters) < LARGE_ANGLE * half_size.max()] = 0
        resting = np.zeros_like(parameters)
        resting[:, ANGLE] = rotating.resting * (parameters[:, ANGLE] != 0)
        isolated = np.zeros_like(parameters)
        isolated[:, ANGLE] = rotating.isolated * (parameters[:, ANGLE] != 0)

        # Each entry of the strain is solved from what the rotations leave. A few patches fit any strain.
        spare_patches = np.median([spread.effective_count for spread in spreads] or [0])
        if settings.method in ("affine", "elastic") and self.is_large and spare_patches >= AFFINE_FIT_PATCHES:
            strains = self._remaining_strains(parameters) * half_size
            candidates = chain.candidates(DEFORMATION_PENALTY_FACTOR, "jitter", "displaced", "jump")
            for n, (row, column) in enumerate(np.ndindex(2, 2), STRAIN.start):
                components = tissue_components(errors * half_size[column] / radii[:, column])
                series = strains[:, row, [column]]
                parameters[:, [n]], isolated[:, [n]] = chain.deformation(series, components, candidates)

        # The shifts are solved last, from the step at the centre of each link's patches.
        inverses = np.linalg.inv(_linear_maps(self.size, self.mirrored, parameters))
        steps = np.zeros((len(self.pairs), 2))
        refinements = self._adjusted_refinements()
        for n, (earlier, later) in enumerate(self.pairs):
            centre = spreads[n].centre
            position = self.matches[n].affine(centre) + refinements[n]
            steps[n] = inverses[later] @ position - inverses[earlier] @ centre
        errors = self._shift_errors(parameters)
        slope = chain.slope(float(np.median(errors)) if self.pairs else MIN_STEP_ERROR)
        shifting = shifts.extend(chain, steps, [*tissue_components(errors), slope])
        parameters[:, SHIFT] = shifting.total
        resting[:, SHIFT] = shifting.resting
        isolated[:, SHIFT] = shifting.isolated
        return WindowPath(parameters, resting, isolated, rotating.wanders or shifting.wanders, shifting.drift)

    def _remaining_strains(self, parameters: Float64Array) -> Float64Array:
        """Return the strain (links, 2, 2) of each link that the parameters leave, including any rotation."""
        linears = _linear_maps(self.size, self.mirrored, parameters)
        link_linears = np.reshape([matches.linear for matches in self.matches], (-1, 2, 2))
        earlier, later = linears[self.chain.earlier], linears[self.chain.later]
        change = np.linalg.solve(later, link_linears @ earlier) - np.eye(2)
        return np.asarray(change - change @ change / 2)  # the matrix logarithm, to second order

    def _shift_errors(self, parameters: Float64Array) -> Float64Array:
        """Return the standard errors (links,) of the shifts, given the deformations that are undone.

        A strain that is not the slice's own is scatter too. Patches that slide along parallel fibres fit an
        affine map well, but only by such a strain, and do not agree on a shift.
        """
        errors = self.errors.copy()
        for n, strain in enumerate(self._remaining_strains(parameters)):
            spread = self.matches[n].spread
            stretch = (strain + strain.T) / 2
            scatter = np.linalg.norm(stretch * spread.radii) / np.sqrt(2)
            errors[n] = max(errors[n], scatter / np.sqrt(spread.effective_count))
        return errors

    def _adjusted_refinements(self) -> Float64Array:
        """Return the fine corrections (links, 2) of the shifts; in small slices, made consistent along z."""
        refinements = np.array(self.refinements)
        chain = self.chain
        # Two links are joined if one ends where the next begins, and both span equally many slices.
        is_joint = (chain.later[:-1] == chain.earlier[1:]) & (np.diff(chain.gaps[:, 0]) == 0)
        if np.prod(self.size) > MAX_REFINED_PIXELS or not is_joint.any():
            return refinements
        return adjust_refinements(refinements, self.errors, self.matches, np.flatnonzero(is_joint).tolist())

    def solve_meshes(self, path: WindowPath) -> tuple[str, Float64Array, Float64Array, Float64Array]:
        """Solve the meshes for an affine path.

        Return the packed meshes, and the parameters, survey and remaining step of each slice.
        """
        nodes = self.nodes
        origins = self._origins(path.total, nodes)
        steps, correlations = self._steps(path.total, nodes, origins)
        mesh, isolated_mesh = np.zeros((2, *origins.shape))
        is_matched = correlations > CHANCE_CORRELATION
        has_tissue = np.asarray(is_matched.any(0))
        side = np.sqrt(np.prod(self.size) * has_tissue.mean())
        is_large_enough = side >= MESH_FIELD_MULTIPLE * min_field_side(self.settings.spacing)
        if self.settings.method == "elastic" and is_large_enough and self.pairs:
            # Away from the tissue, a step is only the extrapolation of an affine map.
            # There, it is faded into the mean step of its link.
            matched_fraction = gaussian_filter(1.0 * is_matched[self.chain.later], sigma=0.7, axes=(1, 2))
            local_weight = (3 * matched_fraction[..., None] - 0.3).clip(0, 1)
            common = self._mean_steps(steps, correlations)[:, None, None]
            mesh, isolated_mesh = self._meshes(common + (steps - common) * local_weight)

        # Only the moves that the evidence calls for are applied.
        errors = self._regional_errors(has_tissue)
        mean_steps = self._mean_steps(steps, correlations) + np.reshape(self.refinements, (-1, 2))
        parameters, mesh = self._justified_moves(path, mesh, isolated_mesh, has_tissue, errors, mean_steps)
        moves = self._origins(parameters, nodes) + mesh - nodes
        steps += self.chain.steps_of(origins - nodes - moves)

        # The survey records what was moved, and what remains.
        offsets = self._offsets(moves, has_tissue)
        residuals = (self._residuals(steps, is_matched) - 2 * errors).clip(0)
        survey = [_reduce_regions(np.maximum, values) for values in (_lengths(moves), offsets, residuals)]
        # The last entry is each region's mean correlation, over the nodes that have one.
        survey.append(
            _reduce_regions(np.add, correlations) / _reduce_regions(np.add, 1.0 * (correlations != 0)).clip(1)
        )
        remaining = np.zeros((len(self.ranks), 2))
        remaining[self.chain.later] = self._mean_steps(steps, correlations)
        packed = zlib.compress(np.moveaxis(mesh, -1, 1).astype(np.float16).tobytes(), 1)
        return base64.b64encode(packed).decode(), parameters, np.stack(survey, 1), remaining

    def _justified_moves(
        self,
        path: WindowPath,
        mesh: Float64Array,
        isolated_mesh: Float64Array,
        has_tissue: NDArray[np.bool_],
        errors: Float64Array,
        steps: Float64Array,
    ) -> tuple[Float64Array, Float64Array]:
        """Return the parameters and meshes, keeping only the moves that are statistically significant.

        The *sparse* solution corrects only lasting jumps and single displaced slices. The full path replaces
        it where nearby regions would still be significantly beyond the tolerance, and either most nearby
        slices are off, or the slice's own remaining move is significant. The `steps` (links, 2) are those
        that the full path leaves.
        """
        if path.wanders:
            return path.total, mesh
        origins = partial(self._origins, nodes=self.nodes)
        tolerance = self.settings.tolerance
        uncertainties = self._uncertainties(errors)
        uncertainties[self._lacks_step_back(path, steps)] = np.inf

        def is_certain(
            moves: Float64Array, standard_errors: float = MIN_SHIFT_SIGNIFICANCE
        ) -> NDArray[np.bool_]:
            """Return for each slice whether any region moves significantly more than the tolerance."""
            limits = tolerance + standard_errors * uncertainties
            return np.asarray((_regional_rms(moves, has_tissue) > limits).any((1, 2)))

        # A single slice is deformed, shifted or left at rest, whichever its evidence supports.
        displaced = path.resting + path.isolated
        shifted = path.resting.copy()
        shifted[:, SHIFT] += np.rint(path.isolated[:, SHIFT])  # whole pixels keep the measured values
        is_shifted = is_certain(origins(shifted) - origins(path.resting))
        is_deformed = is_certain(
            origins(displaced) + isolated_mesh - origins(shifted), MIN_DEFORMATION_SIGNIFICANCE
        )
        sparse = np.select([is_deformed[:, None], is_shifted[:, None]], [displaced, shifted], path.resting)
        sparse_mesh = isolated_mesh * is_deformed[:, None, None, None]

        # The full path is applied only where the remaining offsets are evident.
        remaining = origins(path.total) + mesh - origins(sparse) - sparse_mesh
        # Tissue imitates a rotation or a deformation more easily than a shift, so these count half.
        shifts = np.broadcast_to((path.total - sparse)[:, None, None, SHIFT], remaining.shape)
        offsets = np.stack([self._offsets(motion, has_tissue) for motion in (remaining, shifts)])
        excess = (offsets - tolerance).clip(0).mean(0) / errors
        is_evident = _nearby_sums(excess) >= np.interp(len(excess), (2, STRETCH_SLICES), MIN_OFFSET_EVIDENCE)
        jitter = origins(path.total) + mesh - origins(displaced) - isolated_mesh
        # In a small field, the motion of tissue alone puts most slices beyond the tolerance.
        is_off = self._offsets(jitter, has_tissue) > tolerance + (0 if self.is_large else errors)
        is_common = _nearby_sums(is_off) >= _nearby_sums(self.is_inner[:, None, None]) / 2
        uses_full_path = is_evident & (is_common | is_certain(remaining))
        parameters = np.where(uses_full_path[:, None], path.total, sparse)
        return parameters, np.where(uses_full_path[:, None, None, None], mesh, sparse_mesh)

    def _uncertainties(self, errors: Float64Array) -> Float64Array:
        """Return the errors (slices, 1, 1) by which the moves of single slices are judged.

        Without two significant links, a move is judged like a jump, by twice the typical error or more.
        """
        is_significant = [matches.significance > MIN_SIGNIFICANCE for matches in self.matches]
        is_supported = self._link_counts(is_significant)[:, None, None] > 1
        return np.where(is_supported, errors, 2 * errors.clip(np.median(errors)))

    def _lacks_step_back(self, path: WindowPath, remaining: Float64Array) -> NDArray[np.bool_]:
        """Return the displaced slices of the runs that lack one of their two opposite steps.

        A step is missing if its link is, or if it shows less than half of the displacement; `remaining` holds
        the steps (links, 2) that the path leaves. At the end of the tissue, a single step is a jump.
        """
        shifts = path.isolated[:, SHIFT]
        expected = self.chain.steps_of(shifts)
        is_border = self.chain.steps_of(np.where(shifts.any(1), 1.0, 0.0)) != 0
        unexplained = remaining - np.median(remaining, axis=0) if self.pairs else remaining
        is_contrary = np.sum((unexplained + expected / 2) * expected, axis=1) < 0
        has_both_steps = self._link_counts(~(is_border & is_contrary)) > 1
        must_return = self.is_inner | self.settings.keeps_course(self.size)
        is_displaced = path.isolated.any(1)
        return np.asarray(binary_propagation(is_displaced & must_return & ~has_both_steps, mask=is_displaced))

    def _link_counts(self, is_counted: ArrayLike) -> NDArray[np.intp]:
        """Return how many of the chosen links each slice has."""
        ends = np.stack([self.chain.earlier, self.chain.later])[:, np.asarray(is_counted, np.bool_)]
        return np.bincount(ends.ravel(), minlength=len(self.ranks))

    def _regional_errors(self, has_tissue: NDArray[np.bool_]) -> Float64Array:
        """Return the standard errors (slices, 1, 1) of a region's offset, from each slice's worst link."""
        regions = max(has_tissue.sum() / (REGION_NODES + 1) ** 2, 1)
        errors = np.full((len(self.ranks), 1, 1), MIN_STEP_ERROR)
        for pair, matches in zip(self.pairs, self.matches, strict=True):
            np.maximum.at(errors, list(pair), matches.spread.error * np.sqrt(regions))
        return errors if self.is_large else SMALL_FIELD_ERROR_FACTOR * errors

    def _offsets(self, moves: Float64Array, has_tissue: NDArray[np.bool_]) -> Float64Array:
        """Return how far (RMS) the tissue around each node moves, relative to the neighbouring slices."""
        return _regional_rms(self._offsets_from_neighbours(self.chain.steps_of(moves)), has_tissue)

    def _residuals(self, steps: Float64Array, is_matched: NDArray[np.bool_]) -> Float64Array:
        """Return how far the region around each node zigzags, beyond what its tissue would."""
        offsets = self._offsets_from_neighbours(
            np.where(is_matched[self.chain.later, ..., None], steps, np.nan)
        )
        means = uniform_filter(np.nan_to_num(offsets), REGION_NODES, axes=(1, 2))
        return _lengths(means) - TISSUE_SCATTER / 2 * self.chain.spacing

    def _mean_steps(self, steps: Float64Array, correlations: Float64Array) -> Float64Array:
        """Return the mean step (links, 2) over the nodes, weighted by their squared correlations."""
        weights = correlations[self.chain.later, ..., None] ** 2 + 1e-9
        return np.asarray((weights * steps).sum((1, 2)) / weights.sum((1, 2)))

    def _origins(self, parameters: Float64Array, nodes: Float64Array) -> Float64Array:
        """Return where the nodes lie in each stored slice, without a mesh."""
        linears = _linear_maps(self.size, self.mirrored, parameters)
        return (nodes + parameters[:, None, None, SHIFT]) @ linears.swapaxes(1, 2)[:, None]

    def _steps(
        self, parameters: Float64Array, nodes: Float64Array, origins: Float64Array
    ) -> tuple[Float64Array, Float64Array]:
        """Return the steps (links, rows, columns, 2) that remain at the nodes, and each slice's match."""
        inverses = np.linalg.inv(_linear_maps(self.size, self.mirrored, parameters))
        steps = np.zeros((len(self.pairs), *nodes.shape))
        correlations = np.zeros(origins.shape[:3])
        for step, (earlier, later), matches in zip(steps, self.pairs, self.matches, strict=True):
            positions = matches.affine(origins[earlier]) + matches.local_displacements(
                origins[earlier], NODE_SIGMA
            )
            step[:] = (positions - origins[later]) @ inverses[later].T
            correlations[later] = matches.grid.sample(
                gaussian_blur(matches.correlations, NODE_SIGMA), origins[earlier]
            )
        return steps, correlations

    def _meshes(self, steps: Float64Array) -> Float64Array:
        """Return the total and the isolated displacements (2, slices, rows, columns, 2) of the nodes."""
        chain = self.chain
        # Warps scatter the patches too, and must not count as tissue. Unlike tissue, they are smooth.
        scatters = np.array([matches.spread.scatter for matches in self.matches])
        limits = np.maximum([matches.roughness for matches in self.matches], TISSUE_SCATTER * chain.spacing)
        errors = np.hypot(NODE_ERROR * scatters.clip(max=limits), MIN_STEP_ERROR)
        steepest = float(chain.spacing / np.median(errors)) ** 2
        tissue = chain.tissue(
            errors, BLOCK_NODES**2 * steepest, MAX_NODE_VARIANCE * self.matches[0].grid.overlap
        )
        meshes = np.zeros((2, len(self.ranks), *steps.shape[1:]))
        candidates = chain.candidates(DEFORMATION_PENALTY_FACTOR, "jitter", "displaced")
        blocks = product(*(fading_windows(n, BLOCK_NODES) for n in steps.shape[1:3]))
        for (rows, along_y), (columns, along_x) in blocks:
            # Each band of wavelengths in a block is decomposed on its own.
            coefficients = scipy.fft.dctn(steps[:, rows, columns], axes=(1, 2), norm="ortho")
            # These are the frequencies of the cosine transform, in cycles per node.
            y, x = (np.arange(n) / (2 * n) for n in coefficients.shape[1:3])
            bands = np.digitize(np.hypot(y[:, None], x), np.divide(1, BAND_WAVELENGTHS))
            solved = np.zeros((*meshes.shape[:2], *coefficients.shape[1:]))
            for band in np.unique(bands):
                series = coefficients[:, bands == band].reshape(len(steps), -1)
                motions = chain.deformation(series, tissue, candidates)
                solved[:, :, bands == band] = motions.reshape(*meshes.shape[:2], -1, 2)
            block = scipy.fft.idctn(solved, axes=(2, 3), norm="ortho")
            meshes[:, :, rows, columns] += np.outer(along_y, along_x)[..., None] * block
        # Drop the meshes that move no node by as much as half the tolerance.
        meshes[_lengths(meshes).max((2, 3)) < self.settings.tolerance / 2] = 0
        return meshes

    def _offsets_from_neighbours(self, steps: Float64Array) -> Float64Array:
        """Return each slice's offset from the line between its neighbours, given the steps of the links."""
        chain = self.chain
        slopes = (steps.T / chain.gaps[:, 0]).T
        offsets = np.zeros((len(self.ranks), *steps.shape[1:]))
        # Find the slices at which one link arrives and another leaves, and the indices of these links.
        inner, arriving, leaving = np.intersect1d(chain.later, chain.earlier, return_indices=True)
        offsets[inner] = (slopes[arriving] - slopes[leaving]) / 2
        return offsets


def _mesh_nodes(links: StackMatches) -> Float64Array:
    """Return the positions (rows, columns, 2) of the nodes of a mesh, which include the corners."""
    spacing = NODE_SPACING * links.binning
    # Along a side of n pixels, ceil(n / spacing) intervals run from -(n - 1) / 2 to (n - 1) / 2.
    lines = [np.linspace(1 - n, n - 1, -(-n // spacing) + 1) / 2 for n in links.size]
    return np.stack(np.meshgrid(*lines, indexing="ij"), -1)


def _nearby_sums(values: NDArray[Any]) -> Float64Array:
    """Sum values (slices, rows, columns) over the slices around each one, and return the largest sums."""
    return np.asarray(
        convolve1d(1.0 * values, np.ones(STRETCH_SLICES + 1), axis=0, mode="constant").max((1, 2))
    )


def _regional_rms(moves: Float64Array, has_tissue: NDArray[np.bool_]) -> Float64Array:
    """Return the RMS of moves (slices, rows, columns, 2) in the tissue around each node."""
    # The outer nodes lie on the very edge, where they exaggerate a rotation or a strain.
    inner = gaussian_filter(moves, 0.7, axes=(1, 2))
    sums = uniform_filter(has_tissue * _lengths(inner) ** 2, REGION_NODES, axes=(1, 2)).clip(0)
    tissue_fractions = uniform_filter(1.0 * has_tissue, REGION_NODES).clip(1e-6)
    return np.asarray(has_tissue * np.sqrt(sums / tissue_fractions))


def _region_starts(nodes: tuple[int, ...]) -> list[NDArray[np.int64]]:
    """Return the first node of each region, along y and along x."""
    counts = np.clip(np.array(nodes) // REGION_NODES, 1, MAX_REGIONS)
    return [np.arange(count) * n // count for n, count in zip(nodes, counts, strict=True)]


def _reduce_regions(combine: np.ufunc, values: Float64Array) -> Float64Array:
    """Reduce values (slices, rows, columns) over the nodes of each region."""
    rows, columns = _region_starts(values.shape[1:])
    return combine.reduceat(combine.reduceat(values, rows, 1), columns, 2)


def _lengths(motions: Float64Array) -> Float64Array:
    return np.hypot(motions[..., 0], motions[..., 1])


def _mirror_matrix(is_mirrored: bool | np.bool) -> Float64Array:
    return np.diag([1.0, -1.0 if is_mirrored else 1.0])


def _linear_maps(
    size: tuple[int, int], mirrored: NDArray[np.bool_], parameters: Float64Array
) -> Float64Array:
    """Return the linear maps (slices, 2, 2) of positions (y, x)."""
    angles = parameters[:, ANGLE] / (max(size) / 2)
    linears = np.hstack([np.cos(angles), np.sin(angles), -np.sin(angles), np.cos(angles)]).reshape(-1, 2, 2)
    linears[mirrored, 1] *= -1
    strains = parameters[:, STRAIN].reshape(-1, 2, 2) / np.divide(size, 2)
    # The second factor is the matrix exponential of the strain, to second order.
    return np.asarray(linears @ (np.eye(2) + strains + strains @ strains / 2))


def _transforms(
    size: tuple[int, int], orientations: _Orientations, parameters: Float64Array, bends: NDArray[np.float32]
) -> SliceTransforms:
    """Return the transforms for the parameters and meshes of the stored slices."""
    matrices = np.empty((len(parameters), 3, 3))
    for z, linear in enumerate(_linear_maps(size, orientations.mirrored, parameters)):
        # The reversals convert from (y, x) to the (x, y) of a homography.
        matrices[z] = homography_about_centre(size, linear[::-1, ::-1], (linear @ parameters[z, SHIFT])[::-1])
        bends[z] = np.rint(bends[z] / MESH_PRECISION) * MESH_PRECISION + 0.0
    # Two slices are swapped only if one of them also moves. Slices that are aligned as they are stored were
    # most likely recorded in the right order.
    moves = np.asarray(parameters.any(1))
    order = np.where(moves | moves[orientations.ranks], orientations.ranks, np.arange(len(moves)))
    swapped = np.flatnonzero(order != np.arange(len(order)))
    bends[swapped] = bends[order[swapped]]
    if not bends.any():
        bends = bends[..., :2, :2].copy()  # the smallest mesh is enough to hold zeros
    return SliceTransforms(size, matrices[order], bends, tuple(order.tolist()))
