"""`cs-cluster types`: what clients can call and see, as types for their languages.

`description` reads it from the plugins; there is a module for each language that writes it.
"""
