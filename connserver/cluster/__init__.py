"""The protocol between the processes of a cluster: messages, streams, routes, feature levels, admin API."""
