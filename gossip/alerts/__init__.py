"""Alerts: `registry` declares them and tracks the active ones, and `detection` finds them."""
