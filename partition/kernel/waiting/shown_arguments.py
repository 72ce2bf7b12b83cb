"""Shows operators the arguments of failed work, so that they can compensate for it.

Only numbers, references and the values of enums and literals are shown. Any other string may be a copy of a
sensitive field.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any, Final

from connserver.protocol.annotations import Choice, ListOf, Primitive, Record, Type
from partition.kernel.handlers.arguments import NAME_ARGUMENT, REFUSAL_OK, RESULT, Signature
from partition.kernel.handlers.methods import MethodTable
from partition.objects.schema.masking import MASK

MAX_CHARS: Final = 300
MAX_ITEMS: Final = MAX_CHARS // 2


def format_arguments(plugins: MethodTable, name: str, arguments: Mapping[str, Any]) -> str:
    """Return the arguments of the method with this name, such as `gold=7, note=(hidden)`."""
    hidden = {field for _, field in plugins.kinds.sensitive_fields()}
    method = plugins.called(name)
    types = {each.name: each.declared for each in method.signature.parameters} if method else {}
    shown = {}
    for key, value in arguments.items():
        if key in (NAME_ARGUMENT, REFUSAL_OK):
            continue
        shown[key] = MASK if key in hidden else _shown(value, types.get(key))
    if method and method.signature.takes_result and RESULT in arguments:
        shown[RESULT] = _shown_result(plugins, method.signature, arguments[RESULT], hidden)
    text = ", ".join(f"{key}={value}" for key, value in shown.items())
    return text if len(text) <= MAX_CHARS else f"{text[:MAX_CHARS]}…"


def _shown_result(plugins: MethodTable, then: Signature, value: Any, hidden: set[str]) -> str:
    declared = then.result.declared if then.result else None
    if isinstance(value, dict) and list(value) == [RESULT]:
        value = value[RESULT]
    if not isinstance(value, dict) or isinstance(declared, Record):
        return _shown(value, declared)
    # A key can be a player's name or a token, unless the game has a field or parameter of that name.
    known = {name for kind in plugins.kinds.by_name.values() for name in kind.fields}
    known.update(parameter.name for parameter in then.parameters)
    members = []
    for key in islice(value, MAX_ITEMS):
        name = key if key in known else MASK
        member = MASK if key in hidden else _shown(value[key], None)
        members.append(f"{name}={member}")
    return f"({', '.join(members)})"


def _shown(value: Any, declared: Type | None) -> str:
    match value, declared:
        case list(), ListOf(item):
            return f"[{', '.join(_shown(each, item) for each in value[:MAX_ITEMS])}]"
        case dict(), Record(members=members):
            shown = (f"{each.name}={_shown(value.get(each.name), each.type)}" for each in members)
            return f"({', '.join(shown)})"
        case None | int() | float(), _:
            return str(value)
        case _, Choice() | Primitive("reference" | "id"):
            return str(value)
    return MASK
