"""What is done with an input: a `request` and a `survey` of the data give the `steps`; see `decision`."""
