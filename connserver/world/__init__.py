"""Worlds: large, seamless maps with moving entities. `maps` has their geometry."""
