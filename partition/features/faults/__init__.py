"""Fault isolation: attributes worker crashes and hangs to their cause, and quarantines repeat offenders."""
