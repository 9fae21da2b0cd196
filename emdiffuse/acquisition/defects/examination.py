"""Complete the findings about a converted stack, and save a picture of each.

A *finding* reports a defect in some slices. Most come from screening the stack before its conversion. Changes
of focus, noise and brightness are added here, from the *cell statistics*: measures of the squares of each
slice, which are recorded during the conversion.
"""

from itertools import chain

import numpy as np

from emdiffuse.acquisition.defects import evidence
from emdiffuse.acquisition.defects.changes import BRIGHTNESS_THRESHOLDS, find_changes
from emdiffuse.acquisition.defects.findings import slice_files, warn_of_findings, with_suggested_crop
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.readers.base import Source
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import QUALITY_KINDS, Finding, affected_slices
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume

MIN_CONFIRMED_FRACTION = 0.4
"""Fraction of the smallest reported change of brightness that the same tissue must show in two slices."""


def examine_stack(volume: Volume, source: Source, has_record: bool) -> VolumeMetadata:
    """Return the metadata of a converted stack with all its findings, and save their pictures.

    `has_record` says whether the volume has cell statistics.
    """
    findings = findings_with_changes(volume, source) if has_record else volume.facts.findings or ()
    # A slice that the user excludes may be unreadable.
    if pictured := [finding for finding in findings if finding.kind != "excluded"]:
        tissue = tissue_field(volume.array, evidence.PICTURE_SIDE, volume.valid)
        pictures = evidence.take_pictures(source.voxels, pictured, tissue, source.missing)
        evidence.save_arrays(volume.path / evidence.PICTURES_FILE, pictures)
    return volume.facts.but(findings=findings, slice_files=slice_files(source))


def findings_with_changes(volume: Volume, source: Source) -> tuple[Finding, ...]:
    """Return a stack's findings, including changes of focus, noise and brightness; warn of new ones."""
    known = volume.facts.findings or ()
    screened = [finding for finding in known if finding.kind not in QUALITY_KINDS]
    explained = affected_slices(finding for finding in screened if finding.kind in ("damaged", "blank"))
    crop = volume.facts.sources[0].crop
    changes = find_changes(cell_statistics(volume), explained)
    changes = [entry for entry in changes if not _may_be_motion(volume, source, entry)]
    changes = [entry for entry in changes if not _is_only_smoother_tissue(volume, entry)]
    changes = [with_suggested_crop(entry, source.shape[0], crop) for entry in changes]
    warn_of_findings(source, [finding for finding in changes if finding not in known])

    # Blur explains why a slice matches no neighbour, so such a slice is not also reported as unmatched.
    blurred = affected_slices(finding for finding in changes if finding.kind == "blurred")
    return *(entry for entry in screened if entry.kind != "unmatched" or entry.first not in blurred), *changes


def _is_only_smoother_tissue(volume: Volume, finding: Finding) -> bool:
    """Return whether slices may seem blurred only because of what they show."""
    if finding.kind != "blurred":
        return False
    from emdiffuse.acquisition.defects.focus import is_out_of_focus  # loads OpenCV

    return not is_out_of_focus(volume, finding)


def _may_be_motion(volume: Volume, source: Source, finding: Finding) -> bool:
    """Return whether slices may be brighter or darker only because the field has moved to other content."""
    if finding.kind not in ("brighter", "darker"):
        return False
    from emdiffuse.acquisition.defects.thumbnails import BinnedArea  # both load OpenCV
    from emdiffuse.imaging.slice_matching.overlay import brightness_change

    # Compare an affected slice with the nearest unaffected one, at the start of the finding if possible.
    before = ((z, finding.first) for z in reversed(range(finding.first)))
    after = ((z, finding.last) for z in range(finding.last + 1, source.shape[0]))
    pair = next((pair for pair in chain(before, after) if pair[0] not in source.missing), None)
    if pair is None:
        return True
    change = brightness_change(*(BinnedArea.of(source.valid).read_slice(source, z) for z in pair))
    if change is None:
        return True

    # The same tissue must have changed by a good part of what the finding claims.
    contrast = np.nanmedian(cell_statistics(volume).read(range(pair[0], pair[0] + 1)).contrast)
    sign = 1 if finding.kind == "brighter" else -1
    return bool(sign * change < MIN_CONFIRMED_FRACTION * BRIGHTNESS_THRESHOLDS.whole * contrast)
