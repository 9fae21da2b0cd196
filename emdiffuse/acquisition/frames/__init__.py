"""Combine the frames of one field, its repeated scans, into a single less noisy source."""
