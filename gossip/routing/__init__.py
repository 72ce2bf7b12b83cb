"""Routing: which worker serves each group, when routes are published, and how to avoid broken links."""
