"""A plugin that sends awkward values, and notes what it receives; see test_values.py."""

from typing import Any

from connserver import Context, Member, Plugin, RoomObject, method, shared

plugin = Plugin("mirror", version="1.0.0")


@plugin.room("mirror")
class Mirror(RoomObject):
    maps: list[dict[str, Any]] = []
    seen: dict[str, Any] = {}
    kept: list[dict[str, Any]] = shared([])
    fast: dict[str, Any] = shared({}, fast=True)
    is_done: bool = shared(False)

    @method("mirror.prepare")
    def prepare(self, ctx: Context, member: Member, maps: list[dict[str, Any]]) -> None:
        self.maps = maps

    @method("mirror.fill")
    def fill(self, ctx: Context, member: Member) -> int:
        self.kept = self.maps
        self.fast["maps"] = self.maps
        ctx.tell(member.user, "mirror.told", maps=self.maps)
        return len(self.maps)

    @method("mirror.get")
    def get(self, ctx: Context, member: Member, index: int) -> dict[str, Any]:
        return self.maps[index]

    @method("mirror.call")
    def call(self, ctx: Context, member: Member, name: str, value: Any = "missing") -> None:
        self.seen[name] = value

    @method("mirror.input", fast=True)
    def input(self, ctx: Context, member: Member, name: str, value: Any = "missing") -> None:
        if name == "end":
            self.is_done = True
        else:
            self.seen[f"input {name}"] = value

    @method("mirror.seen")
    def read(self, ctx: Context, member: Member) -> dict[str, Any]:
        return {"seen": self.seen}
