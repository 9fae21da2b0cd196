"""Which axes of a stored array are the stack, from their names, their lengths and the user's choice."""

import numpy as np
import pytest

from emdiffuse.config.reading import Reading
from emdiffuse.readers.axes import axis_letters, default_letters, find_layout, require_spatial
from emdiffuse.readers.contents import Axis
from emdiffuse.readers.reasons import ReadFailure


def named(names):
    return [Axis(name) for name in names]


@pytest.mark.parametrize(
    ("lengths", "letters"),
    [
        ((9, 9), "yx"),
        ((1, 9, 9), "zyx"),
        ((9, 9, 1), "yx?"),
        ((1, 9, 1), "zyx"),
        ((1, 5, 9, 9), "?zyx"),
        ((5, 9, 9, 1), "zyx?"),
        ((1, 5, 9, 9, 1), "?zyx?"),
        ((2, 5, 9, 9), "?zyx"),
    ],
)
def test_unnamed_axes_of_length_one_are_passed_over(lengths, letters):
    assert default_letters(lengths) == letters


@pytest.mark.parametrize(
    ("axes", "letters"),
    [
        (named([" Slice", "ROW", "col", None]), "zyx?"),
        ([Axis("z", kind="time"), Axis("rgb", kind="channel"), Axis("x", kind="angle")], "tso"),
        ([Axis("c", kind="channel"), Axis("x", kind="space"), Axis("v", kind="space")], "cyx"),
        ([Axis("x", kind="space"), Axis("y", kind="space")], "xy"),
        ([Axis("u", kind="space")] * 4, "????"),
    ],
)
def test_kind_of_an_axis_overrides_its_name(axes, letters):
    assert axis_letters(axes) == letters


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "letters", "fixed", "frames"),
    [
        ((4, 9, 9), "tyx", {}, "zyx", {}, True),
        ((4, 1, 9, 9), "tzyx", {}, "z?yx", {1: 0}, True),
        ((4, 9, 9), "tyx", {"timepoint": 2}, "tyx", {0: 2}, False),
        ((4, 9, 9), "?yx", {}, "zyx", {}, False),
        ((4, 9, 9), "z?x", {}, "zyx", {}, False),
        ((2, 4, 9, 9), "c???", {"channel": 1}, "czyx", {0: 1}, False),
        ((1, 4, 9, 9), "????", {"axes": "xyz"}, "?xyz", {0: 0}, False),
        ((4, 9, 9), "zzx", {"channel": 0}, "zyx", {}, False),
        ((64, 65, 8), "???", {}, "zyx", {}, False),
        ((99, 99, 9), "???", {}, "zyx", {}, False),
    ],
)
def test_stack_is_located(lengths, names, choice, letters, fixed, frames):
    layout = find_layout(lengths, named(names), Reading(**choice))
    assert (layout.letters, layout.fixed, layout.frames) == (letters, fixed, frames)


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "reason"),
    [
        ((1, 9), "?x", {}, "one row of 9 numbers"),
        ((1,), "?", {}, "a single number"),
        ((65, 65, 8), "???", {}, "`axes: yxc`"),
        ((2, 4, 9, 9), "????", {}, "`axes: czyx`"),
        ((4, 9, 9), "??x", {}, "only some of its axes are named"),
        ((2, 4, 9, 9), "????", {"axes": "zyx"}, "one letter per axis"),
        ((4, 9, 9), "zyx", {"channel": 1}, "there is only one"),
        ((8, 9, 9), "cyx", {}, "`channel`.*axes: zyx"),
        ((9, 9, 9), "cyx", {}, "axes: zyx.*`channel`"),
    ],
)
def test_ambiguous_axes_are_refused(lengths, names, choice, reason):
    with pytest.raises(ReadFailure, match=reason):
        find_layout(lengths, named(names), Reading(**choice))


@pytest.mark.parametrize("samples", [2, 3, 4])
def test_grey_image_may_be_stored_in_colours_with_alpha(samples):
    grey = np.arange(12).reshape(4, 3)
    stored = np.repeat(grey[..., None], samples, axis=2)
    stored[..., -1] = stored[..., -1] if samples == 3 else 255
    layout = find_layout(stored.shape, named("xys"), Reading())
    assert layout.to_zyx(stored[layout.region(0, 1, slice(1, 3), slice(0, 4))]).tolist() == [
        grey.T[1:].tolist()
    ]


def test_spectra_and_fourier_transforms_are_refused_unless_their_axis_is_single():
    energy = [Axis("loss", unit="eV"), *named("yx")]
    require_spatial(energy, (1, 9, 9))
    with pytest.raises(ReadFailure, match="an axis is loss in eV"):
        require_spatial(energy, (2, 9, 9))
    with pytest.raises(ReadFailure, match="Fourier transform"):
        require_spatial([Axis("y", unit=" 1/nm"), Axis("x")], (9, 9))
