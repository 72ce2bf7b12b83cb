"""Finds out what a handler has changed in an object, and rolls that back if it fails. Start with `drafts`.

* Lists and maps are compared with their `baselines` (`small_values`, `large_maps`, `large_lists`).
  `watched_maps` and `watched_sets` record their own use, and `ownership` notices references that plugins
  keep.
* Objects hold plain values, and `decoded_fields` gives handlers their classes. Large `decoded_values` are
  kept, and `fingerprints` tell which of their items have changed.
* `storing` and `stored_entries` build the new image. `origins`, `moves` and `invisible_items` preserve what
  is stored in a field although its type no longer declares it.
* `copies` and `copied_values` stand in for a borrowed object, whose changes travel back as `edits`.
"""
