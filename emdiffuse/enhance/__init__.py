"""Restore single files or a watched folder, without a workflow.

Start reading at the package `emdiffuse.decision`, which chooses the steps of a restoration.
"""
