# A template for a facility that restores the specimens of several groups. Copy it with orders.tsv, list your data there,
# and run:
#   snakemake --profile profiles/local --configfile my.yaml      (or profiles/slurm)
# Send each group its folder results/exported/GROUP. To close an order, remove its rows and run `emdiffuse clean --orders`.
# docs/tutorials/facility.md shows each step.

# One specimen per row, with z, y and x in nanometres unless the files state them. Columns of your own, such as
# `genotype`, appear on the pages that you hand over; those that start with # stay private.
sheet: orders.tsv
export: tiff  # a column `export` gives a row another format

title: Our orders
