"""Restore single files or a watched folder, without a workflow.

Start reading at the package `emdiffuse.decision`, which chooses the steps of a restoration.
"""


class DefaultModel(str):
    """A model name that marks the default, so that it can be told from the same name given by the caller.

    With the default, the data determine how the model is run.
    """


DEFAULT_MODEL = DefaultModel("emdiffuse-n")
