"""Connections between processes: ZeroMQ sockets, Unix pipes, chunking of large messages, and encryption."""
