"""The server's end of a deployment. It runs as root, in the new Python environment, under a lock."""
