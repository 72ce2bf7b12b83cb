"""Imports a plugin's directory as the package `connserver_plugins.NAME`.

The name is the same in every process and for every version, although one process can hold several versions:
during a reload, after a rollback, and in tests. `sys.modules` has room for only one, so each import has a
module table of its own (`packages`). `hooks` sends the import statements of a plugin's code to that table,
and `names` decides which absolute imports mean the plugin's own files.
"""
