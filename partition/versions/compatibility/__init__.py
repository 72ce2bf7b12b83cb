"""Decides whether a version of the plugins reads every existing value as the running version does.

1. `declarations` describes a version's kinds, handlers and client API as `shapes`, which are plain data.
2. `comparison` lists the differences between two versions. It is pure, and reads no value.
3. `scan` selects the values that those put at risk, and tests each with the new version: see `objects` and
   `pending_work`. `values` reads them from a group that keeps serving, and then those written meanwhile.

`stored_data` adds the checks of options: `fixed_options`, `kept_speeds`, and `ledgers` and `key_scopes`,
which keep payments from repeating. `retentions` lists the options that `partition.versions.impact` judges.

Workers and `TestWorld` both take these steps, so every way of changing plugins reaches the same result.
"""
