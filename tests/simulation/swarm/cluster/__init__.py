"""The simulated cluster on which the swarm runs."""
