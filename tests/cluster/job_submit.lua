-- The submit script of a site that chooses the partition of every job, and refuses those that name one.

local function wants_gpu(job)
  local requested = (job.tres_per_job or "") .. (job.tres_per_node or "")
  return requested:find("gpu") ~= nil
end

function slurm_job_submit(job)
  if job.partition then
    slurm.log_user("jobs must not name a partition")
    return slurm.ERROR
  end
  if wants_gpu(job) then
    job.partition = "gpu"
  end
  return slurm.SUCCESS
end

function slurm_job_modify()
  return slurm.SUCCESS
end
