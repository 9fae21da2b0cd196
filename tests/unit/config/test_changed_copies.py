"""`Section.but`, the one way to change settings and records."""

import pytest

from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.config.entries import Entries
from emdiffuse.config.reading import Reading
from emdiffuse.config.settings import Record, Section
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.facts import VolumeMetadata


def subclasses(section):
    for subclass in section.__subclasses__():
        yield subclass
        yield from subclasses(subclass)


@pytest.mark.parametrize("section", [Sampler(), VolumeMetadata()], ids=["settings", "record"])
def test_a_misspelt_key_is_refused(section):
    with pytest.raises(TypeError, match="has no key strenght"):
        section.but(strenght=0.5)


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        (Sampler(), "strength", 7),
        (Sampler(), "name", "euler"),
        (Tiling(), "tile", 250),
        (Reading(), "level", None),
    ],
)
def test_an_invalid_value_is_refused(section, key, value):
    with pytest.raises(ConfigError, match=f"^{key}: .*, but it is {value!r}$"):
        section.but(**{key: value})


def test_a_list_of_sections_is_checked_if_it_holds_anything_else():
    with pytest.raises(ConfigError, match=r"^restorations"):
        Entries().but(restorations=(Restoration(dataset="a"), "b"))


def test_a_copy_is_hashed_like_a_new_section():
    changed = Sampler(seed=3).but(strength=0.5)
    assert changed.canonical() == Sampler(seed=3, strength=0.5).canonical()
    assert changed.model_fields_set == {"seed", "strength"}


def test_every_default_passes_the_check():
    for section in subclasses(Section):
        if issubclass(section, Record):
            continue
        for key, field in section.model_fields.items():
            if not field.is_required():
                default = field.get_default(call_default_factory=True)
                assert getattr(section.model_construct().but(**{key: default}), key) == default
