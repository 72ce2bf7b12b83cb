"""Native plugins: the C interface, its C++ wrapper, the host library's sources, and their compilation.

The host is a small library between Python and the plugins. It is compiled on first use and cached in the
user's cache directory, so only users of native plugins need a compiler. Python.h is not required.
"""
