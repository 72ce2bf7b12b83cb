"""Plugins and their callbacks: loading them, looking them up by name, and running them as transactions.

Start with `dispatch`, which executes one call and returns its `Outcome` (see `effects`). `context` is a
callback's `ctx`, `arguments` and `return_values` convert what goes in and out, `task_schedule` says when
periodic tasks are due, and `deadline` interrupts a callback that takes too long. `manifest`, `loader`,
`assembly` and `plugin_table` lead from a plugin's directory to the table of its methods.
"""
