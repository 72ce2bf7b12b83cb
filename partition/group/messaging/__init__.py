"""Messages between partition groups: operations, their routing, the outbox and `ctx.call`."""
