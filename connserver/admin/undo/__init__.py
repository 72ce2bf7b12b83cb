"""Plans undos from `connserver.admin.history`, and has `partition.features.undo` execute them.

* `operations` is what the command line and the console call, and `summary` describes a plan for them.
* `selection` chooses the actions to undo, and `plan` decides which of them can be reversed, with `ordering`,
  `payments` and `tiles`. `ties` keeps actions together with their consequences, and hands the planner
  `trimmed` changes.
* `area`, `area_entities` and `contents` make the plan that restores an area instead, and `offspring`
  stops what keeps spreading there.
* `execution` sends either plan to the workers.

Except for `operations`, these modules load psycopg and much of `partition`, so import them only when needed.
"""
