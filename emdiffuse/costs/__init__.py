"""What work costs: one table of `rates`, one count of the `work`, and the `speed` of this machine."""
