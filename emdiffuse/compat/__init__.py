"""Open what earlier releases have stored. New work needs none of this.

* `migrations` gives each file format its version, and `unversioned` reads files that state none.
* `model_versions` recognises retired models in the work that they made.
* `first_network`, `model_folders`, `patch_stores`, `training_states`, `begun_trainings` and `adaptations`
  keep users' models and stopped training runs.
* `receiptless`, `plans`, `restorations`, `voxel_sizes` and `run_folders` keep finished results from being
  made again, and `faults` keeps faulty ones from being exported.
* `checks`, `comparisons`, `crops`, `descriptions`, `findings` and `unrecorded` supply what old files lack.

A module here may import any layer that its users may import.
"""
