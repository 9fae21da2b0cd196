"""Running a plan: workers, or regions on demand, compute tiles with the same engine."""
