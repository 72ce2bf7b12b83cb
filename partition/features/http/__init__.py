"""HTTP requests that gateways forward to plugins, with stored responses for idempotent retries."""
