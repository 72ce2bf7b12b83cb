"""Writes, verifies and reads backups.

A full backup is a dump of the database, followed by `attachments`: the `settings` and the web files. Start at
`write`. For `connserver.admin.restore`, `extract` completes a game's directory, and `loading` its database.

Continuous backups add `increments`. Start at `names`, which lists the files, and `catalog`, which finds the
moments in them. `assemble` turns a moment into one backup file. `scheduled` is the process that runs `job/`.
"""
