"""Writes, verifies and restores backups of the world."""
