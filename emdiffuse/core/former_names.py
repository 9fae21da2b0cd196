"""Keep the earlier name of a public member working after it was renamed."""

from __future__ import annotations

from typing import Any


class FormerName:
    """A class attribute that stands for the field, property or method that is now called `name`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.__doc__ = f"The former name of `{name}`."

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner, self.name, self) if instance is None else getattr(instance, self.name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self.name, value)
