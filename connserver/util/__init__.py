"""Small helpers that know nothing about ConnServer: addresses, backoff, DNS resolution and text files."""
