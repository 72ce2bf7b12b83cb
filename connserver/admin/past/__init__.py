"""Reads objects as they were at a moment in the backups, without a cluster and without running plugin code.

`reading` copies the moment into an `object_file`. `answers` serves the workers' read requests from that file,
so the ordinary operations, such as `get_object` and `show_user`, work on it unchanged.
"""
