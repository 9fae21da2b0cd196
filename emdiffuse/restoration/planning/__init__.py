"""Planning: examine the input, make a plan for it, and find out which work remains."""
