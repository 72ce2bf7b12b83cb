"""The worker's side of `cs-cluster undo`. `connserver.admin.undo` makes the plans that it executes.

* `undos` starts an undo exactly once, `undo_transactions` takes it from object to object, and `writes`
  changes each of them. `two_phase_undos` completes the stored ones that use no loans.
* The rules are pure, and the planner applies them too. `reversal` merges the reverse of a change into an
  object's fields, as far as `declared` allows, and `steps` checks it again when the undo runs.
  `tiles` reverses a change of a map's chunk.
* `areas` answers the planner's questions about a map.
"""
