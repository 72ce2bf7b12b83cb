"""A worker's side of `cs-cluster dev --debug`. Workers import none of it otherwise.

`link` connects a primary to `dev` and to debugpy, `prompt` is pdb, and `pauses` replaces the handlers' time
limit.
"""
