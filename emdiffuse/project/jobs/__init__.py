"""What a project has to do, without Snakemake.

`listing` lists its jobs, each finished one leaves one of the `receipts`, `judging` compares the two, and
`orders` runs the jobs that are due. The `earlier` results are kept until a change is complete.
"""
