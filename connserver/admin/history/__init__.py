"""The change history in PostgreSQL, and `cs-cluster undo`.

`reading` finds changes and earlier states, `listing` and `differences` present them, and `times` parses the
times that an operator writes. `undo` is the command. It lets `plan` decide which actions can be reversed,
by the rule in `partition.objects.undoing`, and `plan_output` presents the result.
"""
