"""Adds a machine to a running cluster: `cs-cluster node invite` here, and `node join` there.

`invite` stores an invitation (`invitations`) and starts `server`, a process that runs while there are any.
On the new machine, `join` connects to it, downloads the `bundle` of settings, secrets, plugins and web
files, checks that the node can run, and only then has it added. `messages` has their protocol, and
`first_machine` prepares a cluster that has so far run on the loopback address.

The connection uses CURVE, like all others between machines. A token (`token`) has the server's public key,
so only that server can complete the handshake, and a random secret, which the new machine sends inside the
encrypted connection. The inviting machine stores only a hash of the secret.
"""
