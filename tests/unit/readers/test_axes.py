"""Which axes of a stored array are the stack, from their names, their lengths and the user's choice."""

import numpy as np
import pytest

from emdiffuse.config.reading import Reading
from emdiffuse.readers.axes import (
    AxisLayout,
    axis_letters,
    default_letters,
    find_layout,
    require_spatial,
    resolve_choice,
)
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


@pytest.mark.parametrize(
    ("lengths", "letters"),
    [((9, 1), "yx"), ((1, 1, 1, 9), "?zyx"), ((2, 1, 9, 1), "zyx?"), ((9, 1, 1), "yx?")],
)
def test_at_least_two_unnamed_axes_remain(lengths, letters):
    assert default_letters(lengths) == letters


def test_three_unnamed_spatial_axes_are_the_stack():
    assert axis_letters([Axis("t"), *[Axis("u", kind="space")] * 3]) == "tzyx"


@pytest.mark.parametrize(
    ("letters", "shape", "setting", "channels"),
    [("?cxy", (1, 5, 4), "cxy", 3), ("z?yx", (2, 4, 5), "", 1), ("oxzy", (4, 5, 3), "xzy", 1)],
)
def test_layout_states_its_stack(letters, shape, setting, channels):
    layout = AxisLayout(letters, (2, 3, 4, 5), {})
    assert (layout.shape, layout.setting, layout.channel_count) == (shape, setting, channels)


def test_region_has_the_chosen_channel_and_all_colours():
    layout = AxisLayout("cxzys", (2, 9, 4, 8, 3), {0: 1})
    assert layout.region(1, 3, slice(2, 5), slice(4, 7)) == np.s_[1, 4:7, 1:3, 2:5, 0:3]


@pytest.mark.parametrize("pixel", [(7, 8, 7), (7, 7, 8), (7, 7, 8, 255)])
def test_single_coloured_pixel_is_refused(pixel):
    stored = np.full((2, 3, len(pixel)), 7)
    stored[1, 2] = pixel
    with pytest.raises(ReadFailure, match="colour image"):
        AxisLayout("yxs", stored.shape, {}).to_zyx(stored)


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "letters", "fixed", "frames"),
    [
        ((2, 9, 8), "tyx", {}, "zyx", {}, True),
        ((1, 9, 8), "tyx", {}, "tyx", {0: 0}, False),
        ((1, 2, 9, 8), "??yx", {}, "?zyx", {0: 0}, False),
        ((2, 2, 9, 8), "czyx", {"channel": 1}, "czyx", {0: 1}, False),
        ((2, 9, 8), "cyx", {"channel": "1"}, "cyx", {0: 1}, False),
        ((2, 9, 8), "cyx", {"channel": 0}, "cyx", {0: 0}, False),
        ((1, 9, 8), "cyx", {}, "cyx", {0: 0}, False),
        ((9, 8), "yx", {"timepoint": 0}, "yx", {}, False),
        ((65, 64, 8), "???", {}, "zyx", {}, False),
        ((9, 2), "y?", {"axes": "xy"}, "xy", {}, False),
    ],
)
def test_short_axes_are_located(lengths, names, choice, letters, fixed, frames):
    assert find_layout(lengths, named(names), Reading(**choice)) == AxisLayout(
        letters, lengths, fixed, frames
    )


@pytest.mark.parametrize(
    ("lengths", "names", "choice", "reason"),
    [
        (
            (2, 9, 8),
            "tyx",
            {"axes": "tyx"},
            "there are 2 time points; choose one with `timepoint`, such as 0$",
        ),
        ((2, 2, 9, 8), "tzyx", {}, "there are 2 time points; choose"),
        ((2, 2, 9, 8), "czyx", {}, "there are 2 channels; choose one with `channel`, such as 0$"),
        ((2, 9, 8), "cyx", {"axes": "cyx"}, "such as 0$"),
        (
            (2, 9, 8),
            "cyx",
            {},
            "there are 2 channels; choose .* 0, or set `axes: zyx` if they are the slices",
        ),
        ((2, 1, 9, 8), "c?yx", {}, "such as 0$"),
        ((2, 9, 8), "cyx", {"channel": 2}, "`channel` is 2, but there are 2 channels, counted from 0$"),
        ((2, 9, 8), "cyx", {"channel": -1}, "`channel` is -1, but there are 2"),
        ((1, 9, 8), "cyx", {"channel": 1}, "`channel` is 1, but there is only one$"),
        ((9, 8), "yx", {"timepoint": 1}, "`timepoint` is 1, but there is only one; remove it"),
        ((9, 2), "??", {"axes": "zx"}, "the axes are 9 along z and 2 along x; state"),
        ((9, 8), "??", {"axes": "zy"}, "the axes are 9 along z and 8 along y; state"),
        ((9, 1), "??", {"axes": "zy"}, "one row of 9 numbers"),
        ((9,), "?", {"axes": "yx"}, "one row of 9 numbers"),
        ((9, 8), "??", {"axes": "zyx"}, "`axes` is 'zyx', but the shape is 9 x 8"),
        ((9, 8), "??", {"axes": "xx"}, "each once"),
        ((2, 3, 9, 8), "??yx", {}, "shape is 2 x 3 x 9 x 8; state the axes, such as `axes: czyx`$"),
        ((2, 30, 25, 3), "????", {}, "the last axis may be 3 columns or channels. Set `axes: tyxc`"),
        ((5, 9, 8), "z??", {}, "are named: 5 along z and 9 along . and 8 along .; set"),
    ],
)
def test_refusal_of_axes_states_the_choices(lengths, names, choice, reason):
    with pytest.raises(ReadFailure, match=reason):
        find_layout(lengths, named(names), Reading(**choice))


def test_channels_are_listed_and_chosen_by_name():
    with pytest.raises(ReadFailure, match=r"are 2 channels \(.*SE.*BSE.*\); choose .* such as 0$"):
        find_layout((2, 9, 8), named("cyx"), Reading(), ["SE", "BSE"], is_slice=True)
    assert find_layout((9, 8), named("yx"), Reading(channel="SE"), ["SE", "BSE"]).fixed == {}
    with pytest.raises(ReadFailure, match="only one"):
        find_layout((9, 8), named("yx"), Reading(channel="BSE"), ["SE", "BSE"])


@pytest.mark.parametrize(
    ("choice", "index"), [("SE", 2), (1, 1), ("1", 0), (2, 2), ("2", 2), (3, None), (488, 1), ("BSE", None)]
)
def test_name_takes_precedence_over_a_number_that_is_given_as_text(choice, index):
    assert resolve_choice(choice, ["1", "488", "SE"], 3) == index


def test_single_spectrum_is_refused_as_a_row_of_numbers():
    with pytest.raises(ReadFailure, match="one row of 9 numbers"):
        require_spatial([Axis("y"), Axis("energy")], (1, 9))
