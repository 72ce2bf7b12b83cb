"""Formats quantities for messages."""


def counted(number: int, noun: str) -> str:
    """Format a number with its noun, such as "1 room" or "25,000 rooms"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def megabytes(size: int) -> str:
    """Format a number of bytes, such as "12.3 MB"."""
    return f"{size / 1e6:,.1f} MB" if size >= 100_000 else "less than 0.1 MB"


def data_size(size: int) -> str:
    """Format a number of bytes that may be large, such as "12.3 MB" or "45.6 GB"."""
    return f"{size / 1e9:,.1f} GB" if size >= 10**9 else f"{size / 1e6:.1f} MB"
