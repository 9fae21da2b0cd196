"""The stages of the pipeline as the report and the terminal show them, each with its rules."""

RULES_BY_STAGE = {
    "Acquire": ("convert", "acquire", "keep_every", "degrade"),
    "Register": ("motion", "displacements", "align", "register", "split_pairs"),
    "Patches": ("patches",),
    "Train": ("train",),
    "Restore": ("import_weights", "decide", "plan", "restore", "stitch", "pyramid", "export_result"),
    "Calibrate": ("calibrate",),
    "Evaluate": ("check", "baselines", "evaluate"),
    "Report": ("report",),
}
