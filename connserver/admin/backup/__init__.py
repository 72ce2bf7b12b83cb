"""Writes, verifies and restores backups.

A full backup is a dump of the database, followed by `attachments`: the `settings` and the web files. Start at
`write`. To restore one, `extract` completes the game's directory, and `restore` loads the data (`loading`).

Continuous backups add `increments`. Start at `names`, which lists the files, and `catalog`, which finds the
moments in them. `assemble` turns a moment into one backup file. `scheduled` is the process that runs `job/`.
"""
