"""Converts what a `@plugin.login` handler, or its `then`, returns into the result of a login."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from connserver.errors import ClientError
from connserver.plugin.results import Login, Reply, Result
from connserver.plugin.verdicts import raise_evident_refusal
from connserver.protocol.model import Value
from partition.context.checks import IN_LOGIN, with_remedy
from partition.context.context import RunContext
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.effects import Background
from partition.kernel.handlers.methods import Method


def is_login_continuation(function: Callable[..., Any]) -> bool:
    """Whether an internal method takes a `result`, and `user: str` in place of `me`."""
    parameters = inspect.signature(function).parameters
    has_user = list(parameters)[1:2] == ["user"] and parameters["user"].annotation in (str, "str")
    return has_user and "result" in parameters


def refuses_build(login: Method | None) -> bool:
    """Whether a login handler lacks a `build` argument of its own, which is unrelated to `ctx.build`."""
    return login is not None and not (login.signature.rest or login.signature.takes("build"))


def login_function(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    """The callback with its `Login` converted to a map. No other value accepts the login."""

    def check(context: RunContext, /, *arguments: Any, **fields: Any) -> dict[str, Any] | Reply:
        answer = function(context, *arguments, **fields)
        jobs = [effect for effect in context.effects if isinstance(effect, Background)]
        has_then = any(getattr(effect, "then", "") for effect in context.effects)
        only_starts_one_job = len(context.effects) == len(jobs) == 1
        # With a `call`, it stands for a `ctx.call` rather than for a function.
        can_wait = only_starts_one_job and jobs[0].call is None
        if isinstance(answer, Reply) and can_wait:
            return answer
        if isinstance(answer, Reply) or has_then:
            raise TypeError(
                f"{name} can wait only for a background function that is not durable: return the Reply of "
                "one ctx.background, and do everything else in its `then`"
            )
        if isinstance(answer, Result):
            if (failure := answer.failure()) is not None:
                raise failure
            answer = answer.value
        if answer is None:
            raise ClientError("unauthorized", "the login was refused")
        if not isinstance(answer, Login):
            raise_evident_refusal(function, answer)
            raise TypeError(f"{name} must return a Login or None, not {type(answer).__name__}")
        return {"roles": list(answer.roles), "until": answer.until, "claims": answer.claims}

    return with_remedy(check, IN_LOGIN)


def bind_continuation(
    plugins: PluginTable, user: Value, work: Background, result: Result
) -> tuple[Method, list[Any], dict[str, Any]]:
    """Return the callback that decides a login after its background work, and its arguments."""
    assert plugins.login is not None
    if not work.then:  # the background function's own result decides
        return replace(plugins.login, function=login_function(lambda ctx: result, work.function)), [], {}
    then = plugins.internals.get(work.then)
    if then is None or then.signature.me is not None:
        raise ClientError("unavailable", f"a reload has removed {work.then}; log in again")
    then = replace(then, function=login_function(then.function, then.name))
    positional, keywords = then.signature.bind_internal({**work.arguments, "user": user}, result)
    return then, positional, keywords
