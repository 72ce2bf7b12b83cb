"""The parts of a machine's backup process.

`continuous` writes the steps, `full_backups` their bases, and `housekeeping` merges and removes them.
`offsite` copies them to the remote. Each runs as an `activity`.
"""
