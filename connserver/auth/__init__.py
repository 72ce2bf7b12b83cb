"""Client credentials: signed login tokens and their verification keys, player keys, and resume tokens."""
