"""What every process needs to run: lifecycle, signals, timers, rate limits and small web servers."""
