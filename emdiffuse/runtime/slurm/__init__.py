"""Query SLURM about the user's permissions and the states of jobs."""
