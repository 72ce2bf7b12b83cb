"""`Invocation`: one run of a handler, as its caller asks for it."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.activity_page import Source
from connserver.errors import ClientError
from connserver.plugin.results import Result
from connserver.plugin.source_lines import SourceLine
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.model import Message, Value
from partition.kernel.handlers.arguments import NAME_ARGUMENT, NO_KEYWORDS, Signature
from partition.kernel.handlers.batches import Batch
from partition.kernel.handlers.borrowing import Borrowed
from partition.kernel.handlers.http_results import without_envelope
from partition.kernel.handlers.methods import Method, MethodTable
from partition.kernel.handlers.policies import Policy
from partition.messages.callers import Caller
from partition.objects.schema.kinds import USER


class Invocation(Struct, gc=False):
    """A run of `method` on the object `me` or, if that is None, in `partition`.

    * `arguments`: as they are sent or stored. They are converted, and appended to `positional`. A caller that
      has converted them passes None.
    * `result`: that of the call whose `then` this is.
    * `named`, `values`: the name and fields with which a missing `me` is created.
    * `batch`: further handlers that share the transaction.
    * `borrowed`: the objects of a transaction that has collected them.
    * `error`: why the handler cannot run. A caller sets it, together with `arguments`, for a failure that it
      knows in advance. The executor sets it when it keeps the work for later.
    * `barred`: the methods for which it must not store further work; see `Backlog`.
    * `readings`: see `Transaction.readings`.
    * `source`: see `HangGuard.enter_callback`.
    """

    policy: Policy
    method: Method
    me: int | None
    caller: Caller
    arguments: Message | None = None
    positional: Sequence[Any] = ()
    keywords: Mapping[str, Any] = NO_KEYWORDS
    input_time: float = 0.0
    dt: float = 0.0
    partition: int = 0
    result: Result | None = None
    named: str = ""
    values: Message | None = None
    batch: Batch | None = None
    borrowed: Borrowed | None = None
    error: ClientError | None = None
    barred: Container[str] = ()
    readings: Mapping[int, Mapping[str, Message]] | None = None
    source: Source | None = None


def stored_call(
    plugins: MethodTable,
    policy: Policy,
    name: str,
    me: int,
    caller: Caller,
    arguments: Message,
    result: Result | None = None,
) -> Invocation:
    """Return the invocation of a method by its `call_name`, which a reload may have removed."""
    method = plugins.called(name)
    if method is None:
        error = ClientError("unknown_method", f"no attached plugin has the internal method {name}")
        return Invocation(policy, missing_method(name), me, caller, arguments, error=error)
    if result is not None:
        method, result = without_envelope(method, result)
    named = str(arguments.get(NAME_ARGUMENT) or "") if method.create else ""
    return Invocation(policy, method, me, caller, arguments, result=result, named=named)


def about_user(policy: Policy, method: Method, name: str, caller: Caller, **offered: Value) -> Invocation:
    """Return the invocation of a handler that gets a user's name instead of the object."""
    partition = partition_of(named_id(USER, name))
    return Invocation(policy, method, None, caller, {"user": name, **offered}, partition=partition)


def missing_method(name: str) -> Method:
    """Return a placeholder for an invocation that has an `error`."""
    return replace(_MISSING, name=name.rpartition("/")[2])


def _never_called(ctx: object) -> None:
    raise AssertionError("an invocation with an error does not run")


_MISSING: Final = Method(
    name="",
    plugin="",
    version="",
    function=_never_called,
    source=SourceLine(file="", line=0),
    signature=Signature(
        label="", me=None, parameters=(), rest=False, takes_result=False, leading=frozenset()
    ),
)
