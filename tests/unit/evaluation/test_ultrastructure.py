"""A restored volume keeps the anatomy of real sections, and the check notices if it does not."""

import pytest

import emdiffuse
from benchmarks.quality import ultrastructure
from benchmarks.support.data import to_uint8
from emdiffuse.evaluation.report.verdicts import check_warning

pytestmark = pytest.mark.slow
FIELD = ultrastructure.FIELDS["SEM sections"]


@pytest.fixture(scope="module")
def sections(real_data):
    return ultrastructure.aligned(real_data, FIELD._replace(box=(slice(20, 27), *FIELD.box[1:])))


def test_vesicles_and_double_membranes_are_kept(sections):
    volume = dict(ultrastructure.restorations(sections, FIELD.factor, ["vemdiffuse"]))["vemdiffuse"]
    sites = ultrastructure.find_sites(sections, FIELD.radius)
    averages = ultrastructure.section_averages(volume, len(sections))
    lumen, wall, membranes, particles = ultrastructure.kept(sites, sections, averages)
    assert min(lumen, membranes) > 0.65 and min(wall, particles) > 0.9


def test_solid_particles_do_not_become_rings(sections):
    slices = dict(ultrastructure.without_rings(sections))["solid balls in resin"]
    volume = dict(ultrastructure.restorations(slices, FIELD.factor, ["vemdiffuse"]))["vemdiffuse"]
    assert ultrastructure.count_rings(volume, sections.std()) == 0


def test_check_and_report_find_no_erased_detail(sections):
    result = emdiffuse.check(
        to_uint8(sections[:5, :160, :160]), "vemdiffuse", factor=FIELD.factor, thickness=1
    )
    assert "erases measured detail" not in result.conclusion
    assert not check_warning(result.as_json())
