"""Sessions: the logins of users, and everything that belongs to one of them.

`session` is one, and `session_registry` holds them; `logins` opens, `connections` binds and `terminator` ends
them; `memberships` has their rooms. `kept_replies` stores the last replies, `presence` tells plugins who
comes and goes, and `bots` are sessions of plugins. `roles` has what operators give to users, and
`token_roles` what logins give for a time.
"""
