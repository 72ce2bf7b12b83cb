"""What processes need to run: lifecycle, signals, timers, rate limits, small web servers, an HTTP client."""
