"""A bank whose accounts are users, vaults, avatars, wandering mules and a ticking room.

An order appends "KEY AMOUNT" to the ledger of each account that it changes, and returns what it has read.
Ticks, brains and ordinary handlers move coins between `gold` and `savings`, so a write-back that overwrites
their work changes the total.
"""

from connserver import Context, Member, Object, Plugin, Ref, Refused, Result, RoomObject, every, method
from connserver.world import Avatar, Entity, TileMap, World

REVISION = 1
"""Tests rewrite this line. Revision 2 adds a field, and revision 3 migrates all accounts."""
SCHEMA = 2 if REVISION >= 3 else 1
PURSE = 100
CORNER = 32

plugin = Plugin("bank", "1.0.0")
land = World(plugin, "realm", TileMap.empty(2 * CORNER, 2 * CORNER), zone_size=CORNER, sight=8)


class Account(Object):
    gold: int = PURSE
    savings: int = 0
    ledger: list[str] = []
    estates: dict[str, list[str]] = {}  # the ledgers of the mules that it has looted
    countdowns: dict[str, int] = {}  # by order, the runs of its repeating timer before the last
    if REVISION >= 2:
        last_key: str = ""


def save(account):
    account.gold -= 1
    account.savings += 1


def book(account, key, amount):
    account.gold += amount
    account.ledger.append(f"{key} {amount}")
    if REVISION >= 2:
        account.last_key = key


def execute(me, others, key, action):
    seen = {str(each.ref): [len(each.ledger), each.gold + each.savings] for each in (me, *others)}
    if action == "read":
        return {"seen": seen}
    amounts = [each.gold + each.savings if action == "loot" else 1 + each.gold % 7 for each in others]
    book(me, key, sum(amounts))
    for other, amount in zip(others, amounts, strict=True):
        book(other, key, -amount)
        if action == "loot":
            me.estates |= {**other.estates, str(other.ref): other.ledger[:]}
            other.remove()
    if action == "refuse":
        raise Refused("bank.refused")
    if not others:
        save(me)
    return {"seen": seen}


def near_corner(ctx):
    return CORNER + ctx.random.uniform(-9, 9), CORNER + ctx.random.uniform(-9, 9)


@plugin.kind("player", schema=SCHEMA)
class Player(Account):
    pass


@plugin.kind("vault", schema=SCHEMA)
class Vault(Account):
    pass


@plugin.room("hall", schema=SCHEMA)
class Hall(RoomObject, Account):
    @every(hz=10)
    def tick(self, ctx: Context):
        save(self)

    @method("hall.borrow")
    def borrow(self, ctx: Context, member: Member, others: list[Account], key: str, action: str):
        return execute(self, others, key, action)

    @method("hall.alone")
    def alone(self, ctx: Context, member: Member, key: str, action: str):
        return execute(self, [], key, action)


@land.entity("mule", schema=SCHEMA)
class Mule(Entity, Account):
    def think(self, ctx: Context):
        if ctx.random.random() < 0.2:
            save(self)
        self.teleport(near_corner(ctx))
        return 0.2


@land.avatar("hero", schema=SCHEMA)
class Hero(Avatar, Account):
    speed = 20.0

    @method("realm.borrow")
    def borrow(self, ctx: Context, others: list[Account], key: str, action: str):
        if ctx.random.random() < 0.2:
            self.teleport(near_corner(ctx))
        return execute(self, others, key, action)

    @method("realm.alone")
    def alone(self, ctx: Context, key: str, action: str):
        return execute(self, [], key, action)

    @method("realm.input", fast=True)
    def write(self, ctx: Context, key: str):
        execute(self, [], key, "write")

    @method("realm.jump", fast=True)
    def jump(self, ctx: Context):
        self.teleport(near_corner(ctx))


def withdraw_savings(fields):
    return fields | {"gold": fields["gold"] + fields["savings"], "savings": 0}


for kind in (Player, Vault, Hall, Mule, Hero):
    # An entity can walk into a group that still has the earlier revision.
    plugin.migrate(kind, to=SCHEMA, down=SCHEMA == 1)(withdraw_savings)


@plugin.method("bank.open")
def open_accounts(ctx: Context, me: Player):
    accounts = {
        "player": me.ref,
        "hero": land.avatar_of(me),
        "mule": land.spawn(Mule, at=near_corner(ctx)).ref,
    }
    return ctx.call(ctx.objects.named(Vault, me.named), open_vault, accounts=accounts)


@plugin.internal(create=True)
def open_vault(ctx: Context, me: Vault, accounts: dict[str, str]):
    return {"accounts": accounts | {"vault": me.ref}}


@plugin.method("bank.borrow")
def borrow(ctx: Context, me: Player, others: list[Account], key: str, action: str):
    return execute(me, others, key, action)


@plugin.method("bank.alone")
def alone(ctx: Context, me: Player, key: str, action: str):
    return execute(me, [], key, action)


@plugin.method("bank.call")
def call(ctx: Context, me: Player, target: Ref[Account], others: list[str], key: str, action: str):
    return ctx.call(target, called, others=others, key=key, action=action)


@plugin.method("bank.post")
def post(ctx: Context, me: Player, target: Ref[Account], others: list[str], key: str, action: str):
    """Like `bank.call`, but no request awaits the result, which is sent as an event."""
    if others:
        ctx.call(target, called, then=report, others=others, key=key, action=action)
    else:
        ctx.call(target, called_alone, then=report, key=key, action=action)


@plugin.internal
def called(ctx: Context, me: Account, others: list[Account], key: str, action: str):
    return execute(me, others, key, action)


@plugin.internal
def called_alone(ctx: Context, me: Account, key: str, action: str):
    return execute(me, [], key, action)


@plugin.internal
def report(ctx: Context, me: Player, key: str, result: Result):
    error = result.failure()
    ctx.tell(me, "bank.done", key=key, result=error.fields() if error else result.value)


@plugin.method("bank.timer")
def timer(ctx: Context, me: Player, target: Ref[Account], others: list[str], key: str, action: str):
    ctx.call(target, set_timer, user=me.ref, others=others, key=key, action=action)


@plugin.internal
def set_timer(ctx: Context, me: Account, user: Ref[Player], others: list[str], key: str, action: str):
    """Half of the timers repeat. Those execute the order at their second run, and cancel themselves."""
    repeats = ctx.random.random() < 0.5
    options = {"after_s": 0.05} | ({"others": others} if others else {})
    if repeats:
        options["every_s"], me.countdowns[key] = 0.1, 1
    ctx.timer(key).set(on_timer if others else on_timer_alone, user=user, key=key, action=action, **options)


@plugin.internal
def on_timer(ctx: Context, me: Account, user: Ref[Player], others: list[Account], key: str, action: str):
    if me.countdowns.get(key):
        me.countdowns[key] -= 1
        for other in others:
            save(other)
        return
    if me.countdowns.pop(key, None) is not None:
        ctx.timer(key).cancel()
    ctx.tell(user, "bank.done", key=key, result=execute(me, others, key, action))


@plugin.internal
def on_timer_alone(ctx: Context, me: Account, user: Ref[Player], key: str, action: str):
    on_timer(ctx, me, user, [], key, action)
