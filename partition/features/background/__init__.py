"""`ctx.background`: functions that run on threads, and durable jobs."""
