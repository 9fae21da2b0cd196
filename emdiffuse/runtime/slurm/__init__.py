"""Ask SLURM what this user may do, and what has become of jobs."""
