"""Time-driven work of a group: durable timers, periodic tasks, `ctx.each` sweeps and housekeeping."""
