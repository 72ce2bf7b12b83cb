"""Which version of which plugins a group runs: its *plugin set*.

The plugin set and the plugins' code are system objects of the group (`plugin_set`), so all replicas run the
same code. `version_manager` changes the set: `staging` copies a new version to the node, `dry_load` tests it
in a separate process, and `loading` imports it.
"""
