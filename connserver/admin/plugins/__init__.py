"""Operations on plugins.

`operations` is what operators call. `change` rolls a change out to the groups, `consent` decides what the
operator must accept first, `folders` relates the running plugins to their source folders, and `check` loads
the configured plugins without a cluster.
"""
