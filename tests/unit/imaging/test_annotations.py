"""Data bars, scale bars, labels and padding: found in the pixels, and hidden from networks."""

import io

import numpy as np
import pytest
from PIL import Image, ImageDraw, ImageFont
from scipy.ndimage import affine_transform, maximum_filter

import emdiffuse
from emdiffuse.imaging.annotations import (
    ANTIALIASING_MARGIN,
    box_inside_frame,
    find_annotations,
    find_lettering,
)
from emdiffuse.imaging.ground import add_background_noise
from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.readers.data_bar import detect_data_bar

HEIGHT, WIDTH = 200, 260
RNG = np.random.default_rng(0)
NOISE = RNG.normal(0, 12, (HEIGHT, WIDTH))
WAVES = 25 * np.sin(np.hypot(*np.mgrid[:HEIGHT, :WIDTH]) / 7)
TISSUE = np.clip(130 + WAVES + NOISE, 1, 254).astype(np.uint8)
Y, X = np.mgrid[:HEIGHT, :WIDTH]


def drawn(kind, background=0, ink=255):
    """Return an image as microscopes and users annotate it, and the box that is drawn on."""
    picture = Image.fromarray(TISSUE.copy())  # Pillow may draw into the array itself
    draw, font = ImageDraw.Draw(picture), ImageFont.load_default(16)
    boxes = {
        "bar below": (HEIGHT - 36, HEIGHT, 0, WIDTH),
        "bar on top": (0, 36, 0, WIDTH),
        "label on a background": (140, 180, 20, 240),
        "letters alone": (140, 180, 20, 240),
        "scale bar": (170, 176, 120, 220),
    }
    top, bottom, left, right = boxes[kind]
    if kind != "letters alone":
        draw.rectangle((left, top, right - 1, bottom - 1), fill=ink if kind == "scale bar" else background)
    if kind != "scale bar":
        draw.text(
            (left + 6, top + 8),
            "5.00 kV  WD 4.2 mm  1 µm",
            ink,
            font,
            stroke_width=int(kind == "letters alone"),
        )
    return np.array(picture), boxes[kind]


def compressed(image):
    file = io.BytesIO()
    Image.fromarray(image).save(file, "JPEG", quality=90)
    return np.array(Image.open(file))


@pytest.mark.parametrize("lumen", [np.s_[:, 170:], np.s_[140:], np.s_[40:140, 60:200]])
@pytest.mark.parametrize("excess", [15, 23])  # so that 90 or 97 % of the lumen is clipped
@pytest.mark.parametrize("is_white", [True, False])
def test_clipped_lumen_with_straight_sides_is_no_annotation(lumen, excess, is_white):
    image = TISSUE.copy()
    image[lumen] = np.minimum(255 + excess + NOISE[lumen], 255)
    assert find_annotations(image if is_white else ~image) is None


def of_16_bits(image):
    return image.astype(np.uint16) * 257


STORED = [
    (np.asarray, 0, 255),
    (np.asarray, 255, 0),
    (np.asarray, 128, 255),
    (of_16_bits, 0, 255),
    (np.float32, 0, 255),
    (compressed, 0, 255),
    (compressed, 255, 0),
]
KINDS = ["bar below", "bar on top", "label on a background", "letters alone", "scale bar"]


@pytest.mark.parametrize(("stored", "background", "ink"), STORED)
@pytest.mark.parametrize("kind", KINDS)
def test_drawn_annotations_are_detected(kind, stored, background, ink):
    image, (top, bottom, left, right) = drawn(kind, background, ink)
    mask = find_annotations(stored(image))
    changed = np.abs(image.astype(int) - TISSUE) > 60
    assert mask is not None and mask[changed].mean() > 0.97
    margin = 8
    mask[max(top - margin, 0) : bottom + margin, max(left - margin, 0) : right + margin] = False
    assert not mask.any(), "tissue is not covered"


@pytest.mark.parametrize("stored", [np.asarray, compressed])
@pytest.mark.parametrize("size", [12, 20])
def test_anti_aliased_text_and_a_hairline_scale_bar_are_detected(stored, size):
    tissue = TISSUE // 2 + 60
    picture = Image.fromarray(tissue)
    draw = ImageDraw.Draw(picture)
    draw.text((20, 130), "200 nm, cortex", 255, ImageFont.load_default(size))
    for line in ((20, 180, 130, 180), (20, 174, 20, 186), (130, 174, 130, 186)):
        draw.line(line, 255)
    image = np.array(picture)
    mask = find_annotations(stored(image))
    assert mask is not None and mask[image > tissue + 60].mean() > 0.97 and not mask[:120].any()


def test_padding_around_an_image_is_found():
    padded = np.pad(TISSUE, ((20, 30), (10, 40)))
    np.testing.assert_array_equal(
        find_annotations(padded),
        np.pad(np.zeros(TISSUE.shape, bool), ((20, 30), (10, 40)), constant_values=True),
    )


NATURAL = {
    "tissue": TISSUE,
    "empty resin": 130 + NOISE / 4,
    "one value": np.full((HEIGHT, WIDTH), 7),
    "black vacuum": np.where(X + 9 * np.sin(Y / 9) < 90, -10, 130) + NOISE,
    "charged, saturated": 130 + 400 * np.exp(-np.hypot(Y - 90, X - 120) / 30) + NOISE,
    "clipped blacks": 2 * (WAVES + 2 * NOISE) + 40,
    "few counts": RNG.poisson(TISSUE / 130),
    "edge of a section": np.where(Y < 170 + X / 8, TISSUE, NOISE / 12 - 1),
    "saturated spheres": 130 + 300 * (np.hypot(Y % 70 - 35, X % 70 - 35) < 12) + NOISE,
    "bright membranes": 130 + 200 * (np.abs(np.sin(np.hypot(Y, X) / 15)) < 0.1) + NOISE,
}


@pytest.mark.parametrize("kind", NATURAL)
def test_real_images_have_no_false_annotations(kind):
    image = np.clip(NATURAL[kind], 0, 255).astype(np.uint8)
    assert find_annotations(image) is None and not detect_data_bar(image)


@pytest.mark.parametrize("name", ["labelled", "padded", "plain"])
def test_annotations_that_are_left_as_they_are_appear_in_the_log(caplog, name):
    image = {"labelled": drawn("scale bar")[0], "padded": np.pad(TISSUE, 9), "plain": TISSUE}[name]
    with caplog.at_level("INFO"):
        Annotations(image[None], tuple(slice(0, side) for side in image.shape), f"{name}.tif").patches(0)
    assert (
        (f"{name}.tif: " in caplog.text) == ("`hide_annotations: false`" in caplog.text) == (name != "plain")
    )


def test_bar_is_filled_with_mirrored_tissue_in_any_region():
    image, (top, *_) = drawn("bar below")
    result = Annotations(image[None], (slice(0, HEIGHT), slice(0, WIDTH)))
    whole = result.hide(image[None], (slice(0, 1), slice(0, HEIGHT), slice(0, WIDTH)))
    np.testing.assert_array_equal(whole[0], np.vstack([image[:top], image[:top][::-1][: HEIGHT - top]]))
    part = (slice(0, 1), slice(top - 5, top + 9), slice(30, 77))
    np.testing.assert_array_equal(result.hide(image[None][part], part), whole[part])


@pytest.mark.parametrize(
    "tissue", [np.abs(X - Y / 2) < 15, np.hypot(Y - HEIGHT + 18, X - 99) < 12], ids=["process", "debris"]
)
def test_tissue_in_saturated_resin_is_no_data_bar(tissue):
    image = np.clip(np.where(tissue | (Y < HEIGHT - 40), TISSUE, 256 + NOISE / 12), 0, 255).astype(np.uint8)
    assert detect_data_bar(image) == detect_data_bar(255 - image) == 0


@pytest.mark.parametrize("kind", ["tissue", "empty resin", "one value", "few counts", "bright membranes"])
def test_images_without_a_clipped_ground_get_no_noise(kind):
    image = np.clip(NATURAL[kind], 0, 255).astype(np.uint8)
    assert add_background_noise(image, np.zeros(image.shape, bool), seed=0) is None


@pytest.mark.parametrize(("level", "stored"), [(256, np.uint8), (-1, np.uint16)])
def test_tissue_beside_a_clipped_ground_is_denoised_like_the_rest(level, stored):
    part = np.s_[70:, :160]
    process = np.abs(X - Y / 2 - 40) < 20
    tissue = process | (110 + 6 * np.sin(X / 30) > Y)
    image = np.where(tissue, TISSUE, np.clip(level + NOISE / 12, 0, 255).round()).astype(stored)[part]
    core = ((Y > 140) & (np.abs(X - Y / 2 - 40) < 15))[part]
    beside_ground, alone = (np.asarray(emdiffuse.restore(pixels)) for pixels in (image, TISSUE[part]))
    assert np.std((beside_ground - WAVES[part])[core]) < 1.3 * np.std((alone - WAVES[part])[core])
    np.testing.assert_array_equal(beside_ground[80:, :60], image[80:, :60])


@pytest.mark.parametrize("widths", [((30, 0), (12, 0)), ((0, 0), (0, 9)), ((4, 5), (6, 7))])
def test_blank_frame_is_mirrored_as_strips(widths):
    tissue = np.random.default_rng(0).integers(60, 200, (150, 170), np.uint8)
    stack = np.pad(tissue, widths)[None]
    whole = tuple(slice(0, length) for length in stack.shape)
    annotations = Annotations(stack, whole[1:])
    np.testing.assert_array_equal(annotations.hide(stack, whole)[0], np.pad(tissue, widths, "symmetric"))
    np.testing.assert_array_equal(annotations.mask(0, *whole[1:]), stack[0] == 0)
    assert sum(patch.tissue.size for patch in annotations.patches(0)) == stack.size - tissue.size


@pytest.mark.parametrize(
    ("shape", "is_annotation"), [((10, 60), True), ((10, 20), False), ((196, 260), False)]
)
def test_flat_box_is_marked_to_the_pixel_unless_it_is_short_or_nearly_everything(shape, is_annotation):
    box = np.zeros(TISSUE.shape, bool)
    box[2:, 20 * (shape[1] < WIDTH) :][: shape[0], : shape[1]] = True
    np.testing.assert_array_equal(
        find_annotations(np.where(box, 130, TISSUE)), box if is_annotation else None
    )


def with_strokes(lefts, baselines, height=12):
    """Return faint tissue with white, upright strokes."""
    image = TISSUE // 2
    for left, baseline in zip(lefts, baselines, strict=True):
        image[baseline - height : baseline, left : left + 2] = 255
    return image


@pytest.mark.parametrize(
    ("lefts", "baselines", "height", "is_text"),
    [
        ((50, 58, 66), (90, 90, 90), 12, True),
        ((50, 58, 66), (90, 91, 90), 12, True),
        ((50, 58), (90, 90), 12, False),
        ((50, 110, 170), (90, 90, 90), 12, False),
        ((50, 58, 66), (90, 96, 102), 12, False),
        ((50, 54, 58), (90, 90, 90), 3, False),
        ((50,), (90,), 40, True),
        ((0,), (90,), 40, False),
    ],
    ids=[
        "line",
        "uneven line",
        "too few",
        "too far apart",
        "no baseline",
        "specks",
        "large glyph",
        "at the edge",
    ],
)
def test_strokes_are_text_if_they_form_a_line_or_are_large(lefts, baselines, height, is_text):
    image = with_strokes(lefts, baselines, height)
    for shown in (image, 255 - image):
        mask = find_annotations(shown)
        assert mask[image == 255].all() and mask.mean() < 0.02 if is_text else mask is None


@pytest.mark.parametrize(("rows", "ragged", "start"), [(8, 0, 8), (1, 0, 0), (8, 130, 0), (196, 0, 0)])
def test_frame_is_a_few_blank_lines_with_a_straight_edge(rows, ragged, start):
    plane = TISSUE.copy()
    plane[:rows] = plane[rows, :ragged] = 0
    assert box_inside_frame(plane) == np.s_[start:HEIGHT, 0:WIDTH]
    assert box_inside_frame(plane.T[:, ::-1]) == np.s_[0:WIDTH, 0 : HEIGHT - start]


def test_line_of_text_is_covered_with_its_punctuation_and_a_margin_but_a_distant_speck_is_not():
    image = with_strokes((50, 58, 66), (90, 90, 90))
    image[88:90, 30:32] = image[88:90, 86:88] = 255  # a full stop on either side
    text = image == 255
    image[88:90, 150:152] = 255
    np.testing.assert_array_equal(find_annotations(image), maximum_filter(text, 2 * ANTIALIASING_MARGIN + 1))


@pytest.mark.parametrize(
    "other",
    [np.s_[5:195, 20:22], np.s_[120:160, :2], np.s_[130:170, 150:190]],
    ids=["too tall", "at the edge", "too thick"],
)
@pytest.mark.parametrize("rows", [np.s_[:], np.s_[::-1]], ids=["below", "above"])
def test_ink_that_is_no_glyph_does_not_hide_the_text_beside_it(other, rows):
    image = with_strokes((90, 98, 106), (90, 90, 90))
    text = image == 255
    image[other] = 255 - np.indices(image.shape).sum(0)[other] % 2  # not flat, so it is no box
    assert find_annotations(image[rows])[text[rows]].all()


def test_text_and_a_box_on_one_image_are_both_found():
    image = with_strokes((50, 58, 66), (90, 90, 90)) // 2 + 40
    image[-30:] = 255  # brighter than the text, which is the brightest of the rest
    mask = find_annotations(image)
    assert mask[image > 150].all() and not mask[100:160].any()


@pytest.mark.parametrize(("shape", "is_found"), [((3, 80), True), ((40, 3), False), ((3, 30), False)])
def test_only_a_long_bar_counts_where_the_tissue_is_clipped_to_the_same_value(shape, is_found):
    image = TISSUE.copy()
    image[4::32, 4::32] = 255
    image[80:, 110:][: shape[0], : shape[1]] = 255
    assert bool(list(find_lettering(image, np.zeros(image.shape, bool)))) == is_found


def test_strokes_among_specks_of_the_same_value_are_no_text():
    image = with_strokes((50, 58, 66), (90, 90, 90))
    image[50:72:3, 30:90:2] = image[97:120:3, 30:90:2] = 255
    assert find_annotations(image) is None


def test_soft_or_uneven_strokes_in_clipped_tissue_are_no_text():
    image = with_strokes((50, 58, 66), (90, 90, 90))
    strokes = image == 255
    image[4::32, 4::32] = 255
    assert find_annotations(image) is not None
    uneven = np.where(strokes & (Y % 4 > 0), 252, image)
    soft = np.maximum(image, 220 * maximum_filter(strokes, 5).astype(np.uint8))
    assert find_annotations(uneven) is None and find_annotations(soft) is None


@pytest.mark.parametrize("part", [np.s_[:20], np.s_[:, :20]])
def test_narrow_image_is_not_searched(part):
    image = np.pad(TISSUE, ((8, 0), (8, 0)))[part]
    assert find_annotations(image) is None and image[box_inside_frame(image)].shape == image.shape


def test_image_with_values_that_are_not_finite_is_not_searched():
    image = np.float32(drawn("bar below")[0])
    image[9, 9] = np.nan
    assert find_annotations(image) is None


@pytest.mark.parametrize("value", [0, 255])
@pytest.mark.parametrize("zoom", [1, 1.3], ids=["in the corners", "all around"])
@pytest.mark.parametrize("degrees", [1, 3, -10, 45])
def test_padding_of_a_rotated_image_is_found(degrees, zoom, value):
    cos, sin = np.cos(np.radians(degrees)), np.sin(np.radians(degrees))
    matrix = zoom * np.array([[cos, -sin], [sin, cos]])
    centre = np.array(TISSUE.shape) / 2
    offset = centre - matrix @ centre
    image = affine_transform(TISSUE, matrix, offset, order=1, cval=value)
    padding = affine_transform(np.ones(TISSUE.shape), matrix, offset, order=0) == 0
    mask = find_annotations(image)
    assert mask[padding].mean() > 0.95
    assert not mask[~maximum_filter(padding, 5)].any()


@pytest.mark.parametrize("centre", [(0, 0), (-10, -10), (0, WIDTH // 2)])
@pytest.mark.parametrize("radius", [40, 90])
def test_black_body_at_the_border_is_no_padding(centre, radius):
    body = np.hypot(Y - centre[0], X - centre[1]) < radius
    assert find_annotations(np.where(body, 0, TISSUE)) is None


def test_black_background_of_a_round_specimen_is_no_padding():
    specimen = np.hypot(Y - HEIGHT / 2, X - WIDTH / 2) < 0.4 * min(TISSUE.shape)
    assert find_annotations(np.where(specimen, TISSUE, 0)) is None


def test_straight_surface_that_fades_into_a_clipped_background_is_no_padding():
    background = np.clip((120 - X - 0.5 * Y) / 12, 0, 1)
    assert find_annotations(np.uint8(TISSUE + background * (255 - TISSUE))) is None
