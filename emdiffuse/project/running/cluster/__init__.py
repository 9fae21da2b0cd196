"""What jobs request from a cluster, and how they wait for it."""
