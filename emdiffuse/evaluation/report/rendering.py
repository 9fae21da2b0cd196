"""Fill in the templates of the pages."""

from functools import cache

import jinja2

from emdiffuse.acquisition.defects.evidence import main_findings
from emdiffuse.evaluation.findings import summarise_findings
from emdiffuse.evaluation.methods import method_label, variant_name
from emdiffuse.evaluation.report.tables import metric_heading
from emdiffuse.evaluation.verdict import capitalise_first, format_percent
from emdiffuse.runtime.files.atomic import replace_non_finite
from emdiffuse.runtime.wording import format_two_digits, plural


def render(template: str, **values: object) -> str:
    """Return the HTML of a template, such as "report"."""
    return _environment().get_template(f"{template}.html.j2").render(values)


@cache
def _environment() -> jinja2.Environment:
    loader = jinja2.PackageLoader("emdiffuse.evaluation.report")
    environment = jinja2.Environment(loader=loader, autoescape=True, trim_blocks=True, lstrip_blocks=True)
    environment.filters |= {
        "capital": capitalise_first,
        "finite": replace_non_finite,
        "heading": metric_heading,
        "label": method_label,
        "main_findings": main_findings,
        "number": "{:.4g}".format,
        "percent": format_percent,
        "plural": plural,
        "significant": format_two_digits,
        "tally": summarise_findings,
        "variant": variant_name,
    }
    return environment
