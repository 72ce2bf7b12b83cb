"""State sync: what each client sees of rooms and users, and the updates that keep it current."""
