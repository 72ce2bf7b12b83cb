"""What the processes of a cluster say to each other: messages, streams, routes, feature levels, admin API."""
