"""Examples that are simulated anew at every step, so that a little data can train a general model."""
