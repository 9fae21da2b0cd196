# One machine: `snakemake --profile profiles/local`.
cores: all
# Largest number of workers per restoration: one per core, or one per GPU.
set-scatter:
  - restore=2
  - stitch=2
# A failure stops only what depends on it; the run ends with a list of failures.
keep-going: true
# The default scheduler is slow with thousands of jobs.
scheduler: greedy
# Resume an interrupted run; finished shards are kept.
rerun-incomplete: true
# The workflow has its own lock, which does not outlive a killed run.
nolock: true
# With this line, the terminal shows stages instead of jobs. --printshellcmds and .snakemake/log show all.
quiet: host
printshellcmds: false
show-failed-logs: true
