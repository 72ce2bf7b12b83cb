"""`cs-cluster deploy`: takes a game to a server in three stages, over one SSH connection.

1. `survey.sh` reads what the server has, and `plan` compares that with the game.
2. `upload` sends what has changed. `install.sh` and `server.preparation` build a Python environment and a
   copy of the game from it, and check them. Nothing that runs is touched.
3. `server.activation` moves the running service to them, or back if that fails.

Invariant: the server changes what runs only in the third stage, and completes that even without a connection.
"""
