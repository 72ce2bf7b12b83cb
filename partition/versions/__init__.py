"""Which version of which plugins a group runs.

The choice and the plugins' code are system objects of the group (`plugin_set`), so all replicas run the same.
`version_manager` changes it: `dry_load` tries a new version in a separate process, `staging` copies its
code to the node, `loading` loads it.
"""
