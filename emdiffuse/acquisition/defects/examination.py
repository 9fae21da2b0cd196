"""Complete the findings about a converted stack from its record, and take their pictures."""

from __future__ import annotations

from emdiffuse.acquisition.defects import evidence
from emdiffuse.acquisition.defects.changes import find_changes
from emdiffuse.acquisition.defects.findings import slice_files, warn_of, with_rest
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.readers.base import Source
from emdiffuse.stores.facts import VolumeFacts
from emdiffuse.stores.findings import CHANGES, Finding, slices_of
from emdiffuse.stores.record import record_of
from emdiffuse.stores.volume import Volume


def examined(volume: Volume, source: Source, has_record: bool) -> VolumeFacts:
    """Return the facts of a stack that was converted from a source, and save the pictures of its findings."""
    findings = with_changes(volume, source) if has_record else volume.facts.findings or ()
    # A slice that the user excludes may be unreadable.
    if pictured := [finding for finding in findings if finding.kind != "excluded"]:
        tissue = tissue_field(volume.array, evidence.SIDE, volume.valid)
        pictures = evidence.take_pictures(source.voxels, pictured, tissue, source.missing)
        evidence.save_arrays(volume.path / evidence.FILE, pictures)
    return volume.facts.but(findings=findings, slice_files=slice_files(source))


def with_changes(volume: Volume, source: Source) -> tuple[Finding, ...]:
    """Return the findings of a stack with the changes that its record shows, and warn of any new ones."""
    known = volume.facts.findings or ()
    screened = [finding for finding in known if finding.kind not in CHANGES]
    explained = slices_of(finding for finding in screened if finding.kind in ("damaged", "blank"))
    crop = volume.facts.sources[0].crop
    changes = find_changes(record_of(volume), explained)
    changes = [each for each in changes if not _is_only_motion(source, each)]
    changes = [with_rest(each, source.shape[0], crop) for each in changes]
    warn_of(source, [finding for finding in changes if finding not in known])

    blurred = slices_of(finding for finding in changes if finding.kind == "blurred")
    return *(each for each in screened if each.kind != "unmatched" or each.first not in blurred), *changes


def _is_only_motion(source: Source, finding: Finding) -> bool:
    """Return whether slices are brighter or darker only because the field has moved to other content."""
    zs = (finding.first - 1, finding.first) if finding.first else (finding.last + 1, finding.last)
    if finding.kind not in ("brighter", "darker") or set(zs) & {*source.missing, source.shape[0]}:
        return False
    from emdiffuse.acquisition.defects.thumbnails import Area  # both load OpenCV
    from emdiffuse.imaging.slice_matching.overlay import common_change

    usual, changed = (Area.of(source.valid).of_slice(source, z) for z in zs)
    return bool(abs(common_change(usual, changed)) < abs(changed.mean() - usual.mean()) / 2)
