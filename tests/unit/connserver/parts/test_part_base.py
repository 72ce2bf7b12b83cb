"""The `Part` base class: several instances in one plugin, options, inheritance and error locations."""

from __future__ import annotations

import pytest

from connserver import Context, Member, Object, Plugin, Ref, Refused, Reply, RoomObject, shared
from connserver.errors import PluginLoadError
from connserver.parts import Leaderboard, Part, part
from partition.testing import TestWorld
from tests.support.docs import python_blocks


class Counter(Part):
    def __init__(self, plugin: Plugin, name: str, *, step: int = 1, role: str = "admin") -> None:
        self.step, self.role = step, role
        super().__init__(plugin, name)

    @part.kind("total")
    class Total(Object):
        count: int = 0
        previous: Ref[Counter.Total] | None = None

    @part.room("", kept_s=5)
    class Display(RoomObject):
        step: int = shared(0)

        def on_join(self, ctx: Context, member: Member) -> None:
            self.step = self.PART.step

    @part.method("add")
    def add(self, ctx: Context, me: Object, times: int = 1) -> Reply:
        return ctx.call(ctx.objects.named(self.Total, "all"), self.increment, times=times)

    @part.method("peek", roles=lambda self: [self.role])
    def peek(self, ctx: Context, me: Object) -> int:
        return self.step

    @part.internal("increment", create=True)
    def increment(self, ctx: Context, me: Total, times: int) -> int:
        me.count += times * self.step
        me.previous = me.ref
        return me.count

    @part.hook("greet", "on_join", "on_back")
    def greet(self, ctx: Context, me: Object) -> None:
        ctx.tell(me, f"{self.name}.hello")


def test_instances_of_one_part_have_their_own_kinds_methods_and_options():
    plugin = Plugin("game", "1.0")
    Counter(plugin, "ones")
    Counter(plugin, "tens", step=10, role="judge")
    world = TestWorld([plugin])
    ann = world.login("ann", roles=["judge"])

    assert [event["msg"] for event in ann.events()] == ["ones.hello", "tens.hello"]
    assert ann.call("ones.add", times=2)["result"] == 2
    assert ann.call("tens.add")["result"] == 10
    assert [total["count"] for total in world.all("tens-total").values()] == [10]
    assert ann.call("tens.peek")["result"] == 10
    assert ann.call("ones.peek")["reason"] == "ones.peek requires the role admin"
    ann.join("tens")
    assert ann.shared("tens")["step"] == 10
    assert [internal.name for internal in plugin.internals] == ["game.ones.increment", "game.tens.increment"]


def test_an_overriding_handler_inherits_the_declaration():
    class Capped(Counter):
        def add(self, ctx: Context, me: Object, times: int = 1) -> Reply:
            if times > 3:
                raise Refused("too_many")
            return super().add(ctx, me, times)

    plugin = Plugin("game", "1.0")
    Capped(plugin, "capped")
    ann = TestWorld([plugin]).login("ann")

    assert ann.call("capped.add", times=3)["result"] == 3
    assert ann.call("capped.add", times=4)["code"] == "too_many"


def test_a_mistake_is_reported_at_the_line_of_the_handler():
    class Broken(Part):
        @part.method("go")
        def go(self, ctx: Context, me: Object, where: complex) -> None:
            pass

    plugin = Plugin("game", "1.0")
    Broken(plugin, "broken")
    with pytest.raises(PluginLoadError, match=r"test_part_base\.py:\d+: broken\.go: argument `where`"):
        TestWorld([plugin])


@pytest.mark.parametrize(
    ("declare", "message"),
    [
        (lambda handler: part.internal(handler), r'needs a name: write @part.internal\("name"\)'),
        (lambda handler: part.hook("on_join")(handler), "after the name, list one or more of login, "),
        (lambda handler: part.hook("greet", "on_login")(handler), "after the name, list one or more of"),
        (lambda handler: part.method("go", rate=1)(handler), "unknown option `rate`; use those of @plugin"),
        (lambda handler: part.method("go")(part.internal("go")(handler)), "handler is already declared"),
    ],
)
def test_a_misused_decorator_is_reported_at_its_line(declare, message):
    def handler(self: Part, ctx: Context, me: Object) -> None:
        pass

    with pytest.raises(PluginLoadError, match=rf"test_part_base\.py:\d+: .*{message}"):
        declare(handler)


def test_an_invalid_name_is_reported_where_the_game_adds_the_part():
    with pytest.raises(
        PluginLoadError, match=r"test_part_base\.py:\d+: 'Best-board' is not a valid kind name"
    ):
        Leaderboard(Plugin("game", "1.0"), "Best")


def test_the_example_in_the_documentation(tmp_path):
    (tmp_path / "plugin.toml").write_text(
        'name = "game"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'
    )
    *game, test = python_blocks("parts.md")
    (tmp_path / "main.py").write_text("\n\n".join(game))
    exec(test.replace('"game"', repr(str(tmp_path))), {})
