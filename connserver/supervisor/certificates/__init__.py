"""Obtains and renews the TLS certificate for `[https] domain`. Start reading at `process`."""
