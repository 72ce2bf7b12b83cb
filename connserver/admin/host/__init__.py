"""Operations on this host's part of the cluster: start, stop, check, reconfigure, upgrade and reset."""
