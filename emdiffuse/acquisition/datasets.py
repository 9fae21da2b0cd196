"""Convert a raw dataset of a configuration, whatever it holds."""

from pathlib import Path

from emdiffuse.acquisition.acquire import convert_source
from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.acquisition.conversion.surveying import inspect_dataset
from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Dataset


def acquire_dataset(dataset: Dataset, out: Path, name: str) -> None:
    """Convert the pairs or the source of a dataset to the store `out`, in one process."""
    pairs = dataset.pairs
    if pairs is None:
        inspection = inspect_dataset(dataset, with_survey=not dataset.images)
        conversion = ConversionSettings.of(dataset.but(float32=inspection.float32))
        convert_source(open_dataset(dataset), conversion, out, name, survey=inspection.survey)
        return
    conversion = ConversionSettings.of(dataset)
    acquire_pairs(
        pairs.folder,
        conversion.voxel_size,
        out,
        name,
        pairs.pattern,
        pairs.keep_going,
        pairs.scale,
        dataset.invert,
        conversion.override,
        pairs.scans,
        pairs.selection,
        pairs.roles,
        dataset.reading,
    )
