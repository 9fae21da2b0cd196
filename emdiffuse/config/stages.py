"""The stages of the pipeline as the report and the demo show them, each with its rules of the workflow."""

STAGES = {
    "Conversion": ("convert", "acquire", "keep_every", "degrade"),
    "Alignment": ("motion", "displacements", "align", "register", "split_pairs"),
    "Patches": ("patches",),
    "Models": ("import_weights", "train"),
    "Restoration": ("decide", "plan", "restore", "stitch", "pyramid"),
    "Calibration": ("calibrate",),
    "Evaluation": ("check", "baselines", "evaluate"),
    "Report": ("report",),
}
