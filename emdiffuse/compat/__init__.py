"""Recognise what earlier versions left behind, where their files do not state it.

* `model_versions` recognises retired versions of the shipped models in the work that they made.
* `unrecorded` recognises folders that do not record their settings, and outputs without a stamp (the note in
  their metadata that says what they were made from).
* `checks`, `training_states` and `adaptations` translate old records of checks, training runs and
  adaptations.
* `run_folders` protects the results in a workflow folder that lack a backup or provenance.

Changes of file formats are in `config.migrations`, and the old ways of restoring in `restoration.compat`.
"""
