"""The input stream of real-time rooms: validation, bounded queues, jitter buffers and execution."""
