"""Compares a reply with its method's `Reply[T]`, which a type checker cannot follow through `ctx.call`."""

from collections.abc import Callable
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from connserver import Reply
from connserver.protocol.conversion import convert
from connserver.protocol.model import Message

ENVELOPE = {"msg", "id", "status", "n"}


def check_deferred_reply(function: Callable[..., Any], reply: Message) -> None:
    """Fail if a method that can return a `Reply` does not declare the fields of this successful reply."""
    returned = get_type_hints(function).get("return")
    options = get_args(returned) if get_origin(returned) in (Union, UnionType) else (returned,)
    assert Reply not in options, f"{function.__name__}: declare its result, as in Reply[None]"
    if Reply in map(get_origin, options):
        results = [get_args(option)[0] if get_origin(option) is Reply else option for option in options]
        fields = {name: value for name, value in reply.items() if name not in ENVELOPE}
        assert any(_fits(fields, result) for result in results), f"{function.__name__}: {fields}"


def _fits(fields: Message, result: Any) -> bool:
    if result is NoneType:
        return not fields
    try:
        return convert(fields, result) == fields
    except ValueError:
        return False
