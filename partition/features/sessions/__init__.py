"""Sessions: users' logins, and the state that belongs to each.

* `session` defines a session, and `session_registry` holds them all.
* `logins` opens sessions, `connections` binds them to connections, and `termination` ends them.
* `waiting_logins` holds the requests whose login handler waits for a web service.
* `client_calls` runs their requests, which `reply_cache` deduplicates.
* `memberships` tracks their rooms, and `presence` tells plugins when users come and go.
* `roles` holds the roles that operators grant, and `token_roles` those that expire with a token.
* `erasures` removes a user and everything that is stored about it.
* `bots` are sessions that plugins control.
"""
