"""The data model of clients, plugins and processes: values, encodings, object IDs and type conversion.

This package is part of the Python client's wheel, so it imports only `errors`, `limits` and `util`.
"""
