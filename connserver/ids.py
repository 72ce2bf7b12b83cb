"""A released import path. The code is in `connserver.protocol.ids`."""

from connserver.protocol.ids import ObjectId, format_oid, named_id, parse_oid

__all__ = ["ObjectId", "format_oid", "named_id", "parse_oid"]
