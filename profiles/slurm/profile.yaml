# A SLURM cluster: `snakemake --profile profiles/slurm`.
# The lines marked EDIT depend on your site. A partition, account or QOS that is not set is chosen from those that you
# may use, which `emdiffuse doctor` lists. The partition "" leaves the choice to a script of the site.
executor: slurm
jobs: 100

# Without accounting (slurmdbd), `sacct` hangs; squeue works either way.
slurm-status-command: squeue
# Queries that may fail in a row, while SLURM's controller is down. After that, Snakemake loses track of its jobs and hangs.
slurm-status-attempts: 6000
# Seconds before the first query of a job's state.
slurm-init-seconds-before-status-checks: 10
# SLURM requeues jobs that are preempted or lose their node; Snakemake retries those that fail.
slurm-requeue: true
retries: 1
# Seconds that a shared file system may take to show a job's output.
latency-wait: 60

# Largest number of workers per restoration; a small one gets fewer. Their number changes no voxel.
# With 0, it is as many as `jobs` allows and the partition holds, and at most eight on GPUs.
set-scatter:
  - restore=0
  # - stitch=8  # by default, as many as its work calls for, up to 100
# Short jobs are grouped into cluster jobs with about this many minutes of work; 0 submits each on its own.
# resources:
#   group_minutes: 60

# The memory and time of a job follow from its work, and grow with each retry. No job requests more time than your
# site allows; one that has saved work by then is requeued, and continues.
default-resources:
  # slurm_partition: cpu  # EDIT: your partition without GPUs
  # slurm_account: lab  # EDIT: the account to charge, if not your default one
  # qos: long  # EDIT: the quality of service, if not your default one
  # gpu: 0  # to use no GPU at all
  # gpu_model: a100  # EDIT: the type of GPU for training and restoring, if it matters
  nodes: 1
  mem_mb: 2000
  runtime: 60  # minutes
  # time_limit: 240  # EDIT: the most minutes that a job may request, to stay below your site's limit
  # stuck_minutes: 5  # a job whose reason for waiting suggests that it cannot start is cancelled after this time; 0 is never
  unusable_gpu: stop  # a job whose GPU PyTorch cannot use stops; with warn, it computes on its cores

set-threads:
  train: 2  # EDIT: cores per GPU
  # restore: 8  # by default, the cores that your nodes have per GPU, up to 8; with fewer, a fast GPU waits for data

set-resources:
  train:
    # Submitted and followed by emdiffuse, not by Snakemake, as emdiffuse-train-{model}. Before its time ends, the job
    # saves its state and requeues itself.
    launcher: submitit
    # slurm_partition: gpu  # EDIT: your partition with GPUs
    nodes: 1  # EDIT: nodes, and GPUs per node, that share a training batch
    # gpu: 1
    # slurm_extra: "'--mail-type=END --reservation=em'"  # more sbatch options, each as --name=value
    # requeues: 20  # a limit; without it, the training goes on as long as it advances
  restore:
    # slurm_partition: gpu  # EDIT: as above
    nodes: 1
    # batch: 8  # tiles per network evaluation; by default chosen from the GPU's memory
    # compile: reduce-overhead  # torch.compile with CUDA graphs; or default, or max-autotune. Takes minutes per job

# With `--sdm apptainer`, the workflow binds the data folders and adds `--nv` on GPU nodes. Further options:
# apptainer-args: --bind /scratch

# As in profiles/local.
keep-going: true
scheduler: greedy
rerun-incomplete: true
nolock: true
quiet: host
printshellcmds: false
show-failed-logs: true
