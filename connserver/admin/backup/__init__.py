"""Writes, verifies and restores backups.

A backup is a dump of the database, followed by `attachments`: the `settings` and the web files. Start at
`write`. To restore one, `extract` completes the game's directory, and `restore` loads the data (`loading`).
"""
