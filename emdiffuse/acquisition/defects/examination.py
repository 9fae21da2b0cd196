"""Complete the findings about a converted stack, and save a picture of each.

A *finding* reports a defect in some slices. Most come from screening the stack before its conversion. Changes
of focus, noise and brightness are added here, from the *cell statistics*: measures of the squares of each
slice, which are recorded during the conversion.
"""

from emdiffuse.acquisition.defects import evidence
from emdiffuse.acquisition.defects.changes import find_changes
from emdiffuse.acquisition.defects.findings import slice_files, warn_of_findings, with_suggested_crop
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.readers.base import Source
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import QUALITY_KINDS, Finding, affected_slices
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume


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
    changes = [entry for entry in changes if not _is_only_motion(source, entry)]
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


def _is_only_motion(source: Source, finding: Finding) -> bool:
    """Return whether slices are brighter or darker only because the field has moved to other content."""
    # Compare an unaffected slice with the adjacent affected one, at the start of the finding if possible.
    zs = (finding.first - 1, finding.first) if finding.first else (finding.last + 1, finding.last)
    if finding.kind not in ("brighter", "darker") or set(zs) & {*source.missing, source.shape[0]}:
        return False
    from emdiffuse.acquisition.defects.thumbnails import BinnedArea  # both load OpenCV
    from emdiffuse.imaging.slice_matching.overlay import brightness_change

    usual, changed = (BinnedArea.of(source.valid).read_slice(source, z) for z in zs)
    # It is only motion if aligning the two slices removes more than half of their difference in brightness.
    return bool(abs(brightness_change(usual, changed)) < abs(changed.mean() - usual.mean()) / 2)
