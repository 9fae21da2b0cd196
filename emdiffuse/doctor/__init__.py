"""`emdiffuse doctor`: checks of this machine, and trials of the shipped models on it."""
