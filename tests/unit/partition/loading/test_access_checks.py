"""However an access check says "no", a stranger stays out or the plugin does not load."""

import hmac
import re
from textwrap import dedent, indent

import pytest

from connserver.errors import ClientError, PluginLoadError
from connserver.testing import TestWorld
from tests.support.plugin_folders import plugin_folder

HEAD = """
from contextlib import suppress
from functools import wraps
from connserver import *
from connserver.parts import Chat, Rounds
from connserver.world import Avatar, TileMap, World
TESTERS = {"ann": True}
def is_tester(ctx):
    return ctx.user_name in TESTERS
def require_tester(ctx):
    if ctx.user_name not in TESTERS:
        raise Refused("closed")
"""
ROOM = '@plugin.room("club")\nclass Club(RoomObject):\n    def {}:\n'
AVATAR = (
    '@World(plugin, "town", {{"street": TileMap.empty(8, 8)}}).avatar("citizen")\n'
    "class Citizen(Avatar):\n    def {}(self, ctx):\n"
)
SITES = {
    "gate": "@plugin.gate\ndef gate(ctx, method: str, room: str):\n",
    "guard": '@plugin.guard("speech")\ndef guard(ctx, me):\n',
    "admit": "@plugin.admit\ndef admit(ctx, user: str):\n",
    "room on_create": ROOM.format("on_create(self, ctx)"),
    "room on_join": ROOM.format("on_join(self, ctx, member)"),
    "room on_watch": ROOM.format("on_watch(self, ctx, member)"),
    "object on_watch": '@plugin.kind("inn")\nclass Inn(Object):\n    beds: int = shared(7)\n'
    "    def on_watch(self, ctx):\n",
    "avatar on_spawn": AVATAR.format("on_spawn"),
    "avatar on_join": AVATAR.format("on_join"),
    "chat check_speech": "class Talk(Chat):\n    def check_speech(self, ctx, me, text):\n",
    "route verify": 'def verify(request):\n        request.verify_hmac("KEY", header="signature")\n',
}
ENDS = {
    "chat check_speech": 'Talk(plugin, "chat")\n',
    "route verify": '@plugin.http("POST", "/pay", verify=verify)\ndef pay(ctx, request):\n    pass\n',
}
IS_TESTER = "ctx.user_name in TESTERS"
IS_STRANGER = "ctx.user_name not in TESTERS"


def outcome(folder, code):
    """Return who can join the club, or the refusal of the plugin, which must name the lines with `# here`."""
    file = plugin_folder(folder, "game", HEAD + code) / "main.py"
    try:
        world = TestWorld([folder], groups=1)
    except PluginLoadError as error:
        marked = {number for number, line in enumerate(file.read_text().split("\n"), 1) if "# here" in line}
        assert set(map(int, re.findall(r"main\.py:(\d+)", str(error)))) == marked, error
        return str(error)
    return [name for name in ("ann", "eve") if can_join(world, name)]


def can_join(world, name):
    try:
        return bool(world.login(name).join("club"))
    except ClientError:
        return False


def on_join(body, returns=""):
    return ROOM.format(f"on_join(self, ctx, member){returns}") + indent(body, " " * 8)


@pytest.mark.parametrize("site", SITES)
def test_every_kind_of_check_has_the_same_rule(tmp_path, site):
    body = indent(f"if {IS_TESTER}:\n    return True  # here\n", " " * 8)
    refusal = outcome(tmp_path, SITES[site] + body + ENDS.get(site, ""))
    assert f"{site.split()[-1]} can end without a result" in refusal


AMBIGUOUS = [
    "return TESTERS.get(ctx.user_name)  # here",
    "rank = TESTERS.get(ctx.user_name)\nreturn rank and rank >= 1  # here",
    "verdict = TESTERS.get(ctx.user_name)\nreturn verdict  # here",
    f"verdict = None\nif {IS_TESTER}:\n    verdict = True\nreturn verdict  # here",
    f"return True if {IS_TESTER} else None  # here",
    f"if {IS_TESTER}:\n    return TESTERS[ctx.user_name] >= 1  # here",
    f"if {IS_STRANGER}:\n    return  # here\nreturn True",
    f"if {IS_STRANGER}:\n    return None  # here\nctx.log.info('welcome')",
    f"if ctx.build < 0:\n    raise Refused('old')\nif {IS_STRANGER}:\n    return  # here",
    "for name in TESTERS:\n    if name == ctx.user_name:\n        return True  # here",
    "try:\n    return TESTERS[ctx.user_name] >= 1\nexcept KeyError:\n    pass  # here",
    "with suppress(KeyError):\n    return TESTERS[ctx.user_name] >= 1  # here",
    "match ctx.user_name:\n    case 'ann':\n        return True  # here",
]


@pytest.mark.parametrize("body", AMBIGUOUS)
def test_a_none_that_may_mean_no_is_refused_unless_only_true_allows(tmp_path, body):
    assert "the access check Club.on_join" in outcome(tmp_path / "plain", on_join(body, " -> None"))
    assert "eve" not in outcome(tmp_path / "annotated", on_join(body, " -> bool"))


@pytest.mark.parametrize(
    "body",
    [
        "require_tester(ctx)",
        "return require_tester(ctx)",
        "if ctx.user_name == 'root':\n    return\nrequire_tester(ctx)",
        f"return {IS_TESTER}",
        "return bool(TESTERS.get(ctx.user_name))",
        f"verdict = {IS_TESTER}\nreturn verdict",
        f"if {IS_STRANGER}:\n    return False",
        f"if {IS_STRANGER}:\n    return False, 'closed'\nreturn None",
        f"if {IS_STRANGER}:\n    return Result.of(None, Refused('closed'))",
        f"return Refused('closed') if {IS_STRANGER} else None",
        f"if {IS_TESTER}:\n    return\nraise Refused('closed')",
        f"if {IS_TESTER}:\n    return True\nelse:\n    return False",
        "try:\n    return TESTERS[ctx.user_name] >= 1\nexcept KeyError:\n    return False",
        "match ctx.user_name:\n    case 'ann':\n        return True\n    case _:\n        return False",
        "def lookup():\n    return TESTERS.get(ctx.user_name)\nif not lookup():\n    raise Refused('closed')",
    ],
)
def test_an_evident_check_needs_no_annotation(tmp_path, body):
    assert outcome(tmp_path, on_join(body)) == ["ann"]


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (on_join(f"{IS_TESTER}  # here"), "write `return` before it"),
        (on_join("is_tester(ctx)  # here"), "ignores the result of `is_tester(ctx)`"),
        (
            on_join("self._deny()  # here") + "\n    def _deny(self): return Refused('no')",
            "ignores the result",
        ),
        ("async def ask(ctx): ...\n" + on_join("ask(ctx)  # here"), "whose body does not run"),
        (on_join(f"if {IS_STRANGER}:\n    return 'closed'  # here"), "which is no verdict"),
        ("plugin.gate(lambda ctx: TESTERS.get(ctx.user_name))  # here", "None would allow"),
        (f"plugin.gate(lambda ctx: {IS_TESTER})\n" + on_join("pass"), "['ann']"),
    ],
)
def test_a_verdict_that_gets_lost_is_refused(tmp_path, code, expected):
    assert expected in str(outcome(tmp_path, code))


RAISES = ("", "require_tester(ctx)")
PREDICATE = (" -> bool", "return TESTERS.get(ctx.user_name)")
EVIDENT = (" -> bool", f"return {IS_TESTER}")
CALL = "check(self, ctx, member)"


@pytest.mark.parametrize("wraps", ["@wraps(check)", ""])
@pytest.mark.parametrize(
    ("wrapper", "check", "expected"),
    [
        (f"return {CALL}", RAISES, "['ann']"),
        (f"return {CALL}", PREDICATE, "['ann']"),
        (f"result = {CALL}; ctx.log.info('asked'); return result", PREDICATE, "['ann']"),
        (f"if not {CALL}: raise Refused('closed')", PREDICATE, "['ann']"),
        (CALL, RAISES, "['ann']"),
        (f"{CALL}  # here", PREDICATE, "ignores the result"),
        (f"if {IS_TESTER}: return {CALL}  # here", RAISES, "can end without a result"),
        (f"return {CALL}", ("", f"{PREDICATE[1]}  # here"), "None would allow"),
        (f"return {CALL}", (" -> bool", f"if {IS_TESTER}: return True  # here"), "can end without a result"),
    ],
)
def test_a_decorator_cannot_lose_a_verdict(tmp_path, wraps, wrapper, check, expected):
    code = f"""
        def decorate(check):
            {wraps}
            def wrapper(self, ctx, member):
                {wrapper}
            return wrapper
        @plugin.room("club")
        class Club(RoomObject):
            @decorate
            def on_join(self, ctx, member){check[0]}:
                {check[1]}
    """
    assert expected in str(outcome(tmp_path, dedent(code)))


@pytest.mark.parametrize(
    ("override", "base", "expected"),
    [
        ("super().on_join(ctx, member)", RAISES, "['ann']"),
        ("return super().on_join(ctx, member)", RAISES, "['ann']"),
        ("return super().on_join(ctx, member)", EVIDENT, "['ann']"),
        ("return Private.on_join(self, ctx, member)", EVIDENT, "['ann']"),
        ("if not super().on_join(ctx, member): raise Refused('closed')", PREDICATE, "['ann']"),
        ("super().on_join(ctx, member)  # here", EVIDENT, "ignores the result"),
        ("return super().on_join(ctx, member)", (" -> bool", f"{PREDICATE[1]}  # here"), "None would allow"),
    ],
)
def test_an_override_cannot_lose_a_verdict(tmp_path, override, base, expected):
    code = f"""
        class Private(RoomObject):
            def on_join(self, ctx, member){base[0]}:
                {base[1]}
        @plugin.room("club")
        class Club(Private):
            def on_join(self, ctx, member):
                {override}
    """
    assert expected in str(outcome(tmp_path, dedent(code)))


def test_a_verify_function_with_bool_allows_only_with_true(tmp_path):
    code = """
        def check_signature(request):
            request.verify_hmac("KEY", "signature")
        def verify(request) -> bool:
            check_signature(request)
        @plugin.http("POST", "/news", verify=verify)
        def news(ctx, request): ...
    """
    world = TestWorld([plugin_folder(tmp_path, "game", HEAD + dedent(code))])
    headers = {"signature": hmac.digest(b"KEY", b"{}", "sha256").hex()}
    assert world.http("POST", "/news", body=b"{}", headers=headers).status == 500
