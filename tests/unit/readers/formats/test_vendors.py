"""Pixel sizes and data bars in the private tags and sidecar files of each maker."""

from types import SimpleNamespace

import pytest

from emdiffuse.readers.formats import vendors

FEI, THERMO, ZEISS, ATLAS, TESCAN, TEXT = 34682, 34683, 34118, 51023, 50431, 270
NOTHING = (None, None, None)


class Tags(dict):
    valueof = dict.get

    def __getitem__(self, name):
        return SimpleNamespace(value=super().__getitem__(name))


def page(tags, index=0):
    return SimpleNamespace(tags=Tags(tags), imagelength=100, imagewidth=512, index=index)


def xml(content):
    return f"<a>{content}</a>\0"


def jeol(content, unit=3):
    resolution = {"YResolution": (2000, 3), "XResolution": (1000, 2), "ResolutionUnit": unit}
    return {TEXT: f"<TemReporter>{content}</TemReporter>"} | resolution


def zeiss(display=None, **nanometers):
    numbers = {} if display is None else {"": (0, 0, 0, display * 1e-9)}
    return {ZEISS: numbers | {key: ("name", value / 1000, " µm") for key, value in nanometers.items()}}


MAGNIFIED = "<ModeString> MAG</ModeString><SelectorValue>5000</SelectorValue>"
CASES = {
    "FEI": (
        {FEI: {"Scan": {"PixelWidth": 4e-9, "PixelHeight": 5e-9}, "Image": {"ResolutionY": 51}}},
        (5, 4, 49),
    ),
    "FEI, half is no bar": (
        {FEI: {"Scan": {"PixelWidth": 4e-9}, "Image": {"ResolutionY": 50}}},
        (4, 4, None),
    ),
    "FEI, resized": ({FEI: {"Image": {"ResolutionY": 101}}}, NOTHING),
    "FEI, second tag": ({FEI: {}, 34680: {"PrivateFei": {"DatabarHeight": 1}}}, (None, None, 1)),
    "FEI, infrared": ({FEI: {"IRBeam": {"HFW": 3e-6}, "Image": {"ResolutionX": 500}}}, (6, 6, None)),
    "FEI, one plausible side": ({FEI: {"Scan": {"PixelWidth": 4e-9, "PixelHeight": 1}}}, (None, 4, None)),
    "Thermo": ({THERMO: xml('<PixelSize><X unit="nm">4</X><Y>5e-9</Y></PixelSize>')}, (5, 4, None)),
    "Phenom": (
        {
            THERMO: xml(
                "<pixelHeight>5e-9</pixelHeight><pixelWidth>4e-9</pixelWidth><databarHeight>9</databarHeight>"
            )
        },
        (5, 4, 9),
    ),
    "Phenom, no bar": (
        {THERMO: xml("<pixelHeight>5e-9</pixelHeight><pixelWidth>4e-9</pixelWidth>")},
        (5, 4, None),
    ),
    "ATLAS": ({ATLAS: xml("<Width>512</Width><Ux>.003</Ux><Uy>.004</Uy><Vy>-.007</Vy>")}, (7, 5, None)),
    "ATLAS, square": ({ATLAS: xml('<FOV_X units="nm">9</FOV_X><Ux>3</Ux>')}, (3, 3, None)),
    "ATLAS, field": ({ATLAS: xml("<FOV_X>2.048</FOV_X><FOV_Y>.5</FOV_Y>")}, (5, 4, None)),
    "ATLAS, resized": ({ATLAS: xml("<Width>1024</Width><Ux>.003</Ux>")}, NOTHING),
    "ATLAS, unknown unit": ({ATLAS: xml('<FOV_X units="px">9</FOV_X><Ux>.003</Ux>')}, NOTHING),
    "Zeiss, exact": (zeiss(8.07, ap_image_pixel_size=8), (8.07, 8.07, None)),
    "Zeiss, exact for the display": (zeiss(3.97, ap_image_pixel_size=8), (7.94, 7.94, None)),
    "Zeiss, inconsistent": (zeiss(8.09, ap_image_pixel_size=8), (8, 8, None)),
    "Zeiss, width": (zeiss(9, ap_width=2048), (4, 4, None)),
    "Zeiss, display": (zeiss(3, ap_pixel_size=9), (6, 6, None)),
    "Zeiss, display as text": (zeiss(ap_pixel_size=9), (18, 18, None)),
    "TVIPS": ({37706: {"PixelSizeY": 5, "PixelSizeX": 4}}, (5, 4, None)),
    "Olympus": ({33560: {"pixelsizey": 5e-9}, 33471: {"pixelsizey": 1, "pixelsizex": 4e-9}}, (5, 4, None)),
    "TESCAN": ({TESCAN: b"PixelSizeX=4e-9\nPixelSizeY=5e-9\nImageStripSize=1"}, (5, 4, 1)),
    "JEOL": (jeol("<a_LengthPerPixel>4</a_LengthPerPixel>"), (4, 4, None)),
    "JEOL, diffraction": (
        jeol(
            "<a_LengthPerPixel>4</a_LengthPerPixel><a_MeasurementUnitType>Diffraction</a_MeasurementUnitType>"
        ),
        NOTHING,
    ),
    "JEOL, camera": (jeol(MAGNIFIED), (3, 4, None)),
    "JEOL, camera in inches": (jeol(MAGNIFIED, unit=2), (7.62, 10.16, None)),
    "JEOL, other mode": (jeol(MAGNIFIED.replace("MAG", "DIFF")), NOTHING),
}


@pytest.mark.parametrize("case", CASES)
def test_tags_state_the_pixel_and_the_data_bar(tmp_path, case):
    tags, expected = CASES[case]
    assert vendors.vendor_metadata(page(tags), tmp_path / "a.tif") == pytest.approx(expected)


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a-tif.hdr", "ImageStripSize=49", (None, None, 49)),
        ("a.hdr", "ImageStripSize=50", NOTHING),
        ("a.hdr", "ImageStripSize=-1", NOTHING),
        ("a.TXT", "[SemImageFile]\nPixelSize=4\nDataSize=512x90", (4, 4, None)),
        ("a.txt", "[SemImageFile]\nPixelSize=4\nDataSize=1024x180", NOTHING),
        ("a.txt", "$CM_FULL_SIZE 512 90\n$$SM_MICRON_BAR 250 1\n$$SM_MICRON_MARKER 2um", (8, 8, 10)),
    ],
)
def test_sidecar_describes_the_first_page(tmp_path, name, text, expected):
    (tmp_path / name).write_text(text, encoding="utf-16")
    assert vendors.sidecar_metadata(tmp_path / "a.tif", 512, 100) == expected
    pages = [vendors.vendor_metadata(page({}, index), tmp_path / "a.tif") for index in (0, 1)]
    assert pages == [expected, NOTHING]


def test_amt_camera_states_pixels_per_unit():
    assert vendors.amt_pixel_size(page({TEXT: "XpixCal=250 YpixCal=200 Unit=um"})) == (5, 4)
