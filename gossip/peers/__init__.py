"""Connections between gossip processes: sockets and pipes, the handshake, and which peers are admitted."""
