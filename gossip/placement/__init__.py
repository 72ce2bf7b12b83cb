"""Replica placement: which nodes hold which partition group, which group moves next, and its stored form."""
