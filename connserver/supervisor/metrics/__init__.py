"""The `metrics` process, which collects the metrics of a host's processes and serves them to Prometheus."""
