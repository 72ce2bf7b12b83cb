"""What operators do with a cluster. The command line and the console are two views of these operations."""
