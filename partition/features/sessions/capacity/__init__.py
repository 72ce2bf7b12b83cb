"""The limit on online players. A *slot* is the permission to admit one more.

* `line`: the logins that wait in one group, and the places that their clients are told.
* `allocation`: divides the free slots among the groups, in the order of arrival.
* `player_limit`: decides who must wait, and connects each group to the allocation in the first group.
"""
