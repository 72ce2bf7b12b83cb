"""Loads plugins written in C++, or another language with a C ABI, from shared libraries.

The result is an ordinary `Plugin`, so the rest of the server is unaware of the language. Start reading at
`load`. `elf`, `dependencies` and `collisions` check a library before it is loaded, `table` reads its
declarations, and `bridge` implements the functions that it can call.
"""

from partition.native.load import load_library

__all__ = ["load_library"]
