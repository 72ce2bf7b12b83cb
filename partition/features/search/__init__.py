"""`ctx.objects.search`: a scatter-gather query over all groups.

* `searches`: in the caller's group. Asks every group for its likely share of the page, and merges the
  answers. A group that has more of the page is asked again, for a whole one.
* `responder`: in every group. Scans the index in steps, and runs `show` on the matches.
* `cursors`: hides a page's position from clients.

Only the caller's group stores anything. Questions and answers are volatile, and a question is repeated until
it is answered, which covers failovers. It names a range of partitions and not a group, which covers splits.

Invariant: a page is returned only when the answers cover every partition exactly once.
"""
