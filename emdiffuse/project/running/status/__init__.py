"""The state of a run, for `emdiffuse progress` and the run's last lines."""
