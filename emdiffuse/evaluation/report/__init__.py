"""The report of a project, which is a single HTML file."""
