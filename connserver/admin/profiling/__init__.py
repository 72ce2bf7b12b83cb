"""`cs-cluster profile`: finds the handlers and lines in which the primaries spend their time.

`run.py` follows the primaries, `sampler.py` runs py-spy on one of them, `costs.py` attributes the sampled
stacks to the game's code, and `flame_graph.py` draws them.
"""
