"""Restore single files or a watched folder, without a workflow. Start at `decision`."""


class DefaultModel(str):
    """The name of the model that is used if the caller names none; the data then decide how it is run."""


DEFAULT_MODEL = DefaultModel("emdiffuse-n")
