"""The cut test: each client library plays on a real cluster, through a line that breaks at random bytes.

`plan` turns a seed into steps. `trial` executes them with a *player*, who uses the library under test through
a `line`, and a *friend*, who has a good connection. A *puppet* is a program that calls one library on command
and reports what it says, which `player` records. `oracle` compares that with the journal that `game/` keeps.
"""
