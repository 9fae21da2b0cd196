"""What a user adds to outputs or changes in them, which no command may lose."""

import tempfile
from pathlib import Path

import h5py
import mrcfile
import numpy as np
import tifffile
import zarr
from life.machine import files_in, first_piece, read, require


class Belongings:
    """The user's own work. What is taken away goes to an `attic`, and emdiffuse no longer answers for it."""

    def __init__(self, attic):
        self.attic = attic
        self.contents = {}  # the name of each file, by its bytes
        self.annotations = set()  # the values of datasets in HDF5 files, whose bytes change

    def __bool__(self):
        return bool(self.contents or self.annotations)

    def label(self, output):
        """Add labels to a store or an HDF5 file, or notes to a folder of slices."""
        voxels = read(output)
        if not voxels.size:
            return
        labels = (voxels < voxels.mean()).astype(np.uint8)
        if output.suffix == ".zarr":
            folder = output / ("restored/labels" if (output / "restored").exists() else "labels")
            self.take_away(folder)
            group = zarr.open_group(
                folder, mode="w", attributes={"ome": {"version": "0.5", "labels": ["dark"]}}
            )
            group.create_group("dark").create_array("0", data=labels)
            self._remember(*files_in(folder))
        elif output.suffix == ".h5":
            with h5py.File(output, "r+") as file:
                if "dark" not in file:
                    file["dark"] = labels
                    self.annotations.add(labels.tobytes())
        elif output.is_dir():
            (output / "notes.txt").write_text("a synapse in slice 12", encoding="utf-8")
            self._remember(output / "notes.txt")

    def add_array(self, output, name):
        """Add an array to a store, under a name that emdiffuse may use elsewhere."""
        voxels = read(output)
        if output.suffix == ".zarr" and voxels.size and not (output / name).exists():
            zarr.create_array(output / name, data=voxels[:2] // 2 + len(name), attributes={"name": name})
            self._remember(*files_in(output / name))

    def edit(self, output):
        """Retouch an output in place."""
        piece = first_piece(output)
        if not (piece and read(output).size):
            return
        self.contents.pop(piece.read_bytes(), None)
        if output.suffix == ".zarr":
            zarr.open_array(piece.parents[3], mode="r+")[0, :9, :9] = 255
        elif output.suffix == ".h5":
            with h5py.File(output, "r+") as file:
                file["raw"][0, :9, :9] = 255
                self.annotations.add(file["raw"][:].tobytes())
            return
        elif output.suffix == ".mrc":
            with mrcfile.mmap(output, "r+") as file:
                file.data[0, :9, :9] = 255
        else:
            tifffile.memmap(piece)[..., :9, :9] = 255
        self._remember(piece)

    def write(self, file):
        """Put a file that emdiffuse did not write in the place of another."""
        self.take_away(file)
        file.write_bytes(f"my own {file.name}, number {len(self.contents)}".encode())
        self._remember(file)

    def is_edited(self, output):
        piece = first_piece(output)
        return bool(piece) and (
            piece.read_bytes() in self.contents or read(output).tobytes() in self.annotations
        )

    def take_away(self, path):
        """Move a file, a folder or a dataset of an HDF5 file elsewhere."""
        if path.parent.suffix == ".h5":
            with h5py.File(path.parent, "r+") as file:
                self.annotations.discard(file[path.name][:].tobytes())
                del file[path.name]
        elif path.exists():
            for file in files_in(path):
                self.contents.pop(file.read_bytes(), None)
                self.annotations -= _datasets_in(file)
            path.rename(Path(tempfile.mkdtemp(dir=self.attic), path.name))

    def require_kept(self, *folders):
        files = files_in(*folders) if self else []
        for content in self.contents.keys() - set(map(Path.read_bytes, files)):
            require(False, f"kept: the user's {self.contents[content]} is lost")
        require(self.annotations <= set().union(*map(_datasets_in, files)), "kept: a dataset in HDF5 is lost")

    def _remember(self, *files):
        self.contents |= {file.read_bytes(): file for file in files}


def _datasets_in(file):
    if file.suffix != ".h5" or not read(file).size:
        return set()
    with h5py.File(file) as hdf5:
        return {data[:].tobytes() for data in hdf5.values()}
