"""Time-driven work of a group: periodic tasks, `ctx.each` sweeps and housekeeping."""
