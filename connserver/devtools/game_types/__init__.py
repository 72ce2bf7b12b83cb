"""Generates client types for a game's methods and shared state (`cs-cluster types`).

`description` reads them from the plugins, and one module per language writes the source code.
"""
