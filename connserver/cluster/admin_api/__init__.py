"""The admin API: every command that gossip processes and workers answer, with its request and result types.

`base` explains how a command is declared, and `server` how it is checked and handled. The other modules hold
the declarations, by topic. Send a request with `connserver.admin.client.Admin.call`.
"""
