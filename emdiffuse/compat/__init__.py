"""Recognise what earlier versions left behind, where their files do not state it.

* `model_versions` finds the version of a shipped model with which earlier work began.
* `unrecorded` recognises folders that do not record their settings, and outputs without a stamp (the note in
  their metadata that says what they were made from).
* `checks`, `training_states` and `adaptations` translate old records of checks, training runs and
  adaptations.
* `run_folders` protects the results in a workflow folder that lack a backup or provenance.

Changes of file formats are in `config.migrations`, and the old ways of restoring in `restoration.compat`.
New work records what it needs (`enhance.resuming`, `training.provenance`), so a new model version or default
needs no code here.
"""
