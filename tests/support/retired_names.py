"""A game whose guilds keep their names after a deletion."""

from connserver import Context, Object, Plugin, Refused, method, name_key


def guild_game(kind: str = "guild", *, reuse_names: bool | None = None) -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.kind(kind, reuse_names=reuse_names)
    class Guild(Object):
        @method("guild.found", create=True, target=lambda ctx, me, title: name_key(title))
        def found(self, ctx: Context) -> None: ...

        @method("guild.disband", target="guild")
        def disband(self, ctx: Context, fails: bool = False) -> None:
            ctx.objects.delete(self)
            if fails:
                raise Refused("no")

    @plugin.method("guild.raze")
    def raze(ctx: Context, me: Object, guild: Guild) -> None:
        ctx.objects.delete(guild)

    if kind != "guild":
        plugin.migrate(kinds={"guild": kind})
    return plugin
