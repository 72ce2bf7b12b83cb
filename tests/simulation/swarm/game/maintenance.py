"""A match against the clock, which notes the time that maintenance takes from its player."""

from connserver import Context, Refused, RoomObject, shared

from .ledger import plugin
from .live import Live

GRAINS = 12
GRAIN_S = 0.1


@plugin.gate
def drain(ctx: Context, method: str, room: str) -> None:
    if method == "room.start" and room == "hourglass" and ctx.state(Live).is_draining:
        raise Refused("draining")


@plugin.room("hourglass", members=(1, 1), kept_s=600, undo="skip")
class Hourglass(RoomObject):
    grains: int = 0
    falls_at: float = shared(0.0, deadline=True)
    stolen_in_a_row: int = 0
    most_stolen: int = 0
    error_s: float = 0.0

    def on_start(self, ctx: Context) -> None:
        self.grains = GRAINS
        self.await_grain(ctx)

    def await_grain(self, ctx: Context) -> None:
        self.falls_at = ctx.now + GRAIN_S
        ctx.timer("grain").set(self.drop_grain, at=self.falls_at)

    def drop_grain(self, ctx: Context) -> None:
        self.error_s = max(self.error_s, self.falls_at - ctx.now)
        is_attended = any(member.online for member in ctx.room().members())
        is_stolen = ctx.state(Live).is_closed and not is_attended
        self.stolen_in_a_row = self.stolen_in_a_row + 1 if is_stolen else 0
        self.most_stolen = max(self.most_stolen, self.stolen_in_a_row)
        self.grains -= 1
        if self.grains:
            self.await_grain(ctx)
