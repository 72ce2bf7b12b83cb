"""Keeps the purchases that a store knows and no player has, until their buyer or an operator collects them.

A store names a buyer by an ID from which the player cannot be derived, and who may not exist yet. Each list
is therefore named after a hash of that ID, and players ask for theirs.

Retention: an entry that nobody collects stays for at least `KEPT_S`. A list has one timer, which every `add`
restarts, so a new entry also prolongs the older ones. When it fires, all entries are dropped, except owed
goods for which the buyer has had less than `KEPT_S` of the cluster's uptime.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Any, Final, Literal

from connserver import Context, Object, Ref, sensitive
from connserver.parts import part
from connserver.parts.purchases.kinds import digest
from connserver.parts.purchases.stores import Transaction
from connserver.parts.schedules import DAY_S

KEPT_S: Final = 365 * DAY_S
PAGE_ENTRIES: Final = 10
MAX_KEPT_RECEIPT_CHARS: Final = 16_384
"""A longer receipt is not kept. `Recovery` then relies on the stored sale, without asking the store again."""


EntryState = Literal["waiting", "listed", "unlock", "chargeback"]
"""Why an entry is in a list.

* `waiting`: a sale whose buyer is known, and gets it at their next login.
* `listed`: a sale whose buyer is unknown, so an operator must assign it.
* `unlock`: an unlock without goods, for the next player with its buyer's identity.
* `chargeback`: an erased player's chargeback, for the next player with that identity.
"""

Entry = dict[str, Any]
"""A purchase in a list.

* `store`: the store's name.
* `sale`: the fields of its `Transaction`, with `account`, `buyer` and `token` left empty.
* `state`: its `EntryState`.
* `waits_since`: the Unix time from which its retention counts. It is absent until `_expire` first sees it.
"""


def unclaimed_entry(store: str, sale: Transaction, state: EntryState) -> Entry:
    """Describe a sale without its buyer and token."""
    return {"store": store, "sale": asdict(replace(sale, account="", buyer="", token="")), "state": state}


class Unclaimed(part.Part):
    """The lists. An entry's key is the name of its purchase's `PurchaseOwner`."""

    @part.kind("unclaimed", undo="skip")
    class List(Object):
        entries: dict[str, Entry] = {}
        proofs: dict[str, dict[str, str]] = sensitive({})
        """The `receipt` and the `token` of each entry, under the same key. An unknown one is ""."""

    def list_of(self, ctx: Context, buyer: str) -> Ref[Any]:
        """Return the list of an account token, or of a store's name and its ID of the buyer.

        A sale without a known buyer has a list of its own, for which `buyer` is the entry's key.
        """
        return ctx.objects.named(self.List, digest(buyer))

    @part.internal("add-unclaimed", create=True)
    def add(self, ctx: Context, me: List, key: str, entry: Entry, receipt: str = "", token: str = "") -> None:
        """Keep an entry, and postpone the expiry of the whole list."""
        me.entries[key] = entry
        me.proofs[key] = {
            "receipt": receipt if len(receipt) <= MAX_KEPT_RECEIPT_CHARS else "",
            "token": token,
        }
        ctx.timer("end").set(self._expire, after_s=KEPT_S)

    @part.internal("remove-unclaimed")
    def remove(self, ctx: Context, me: List, key: str) -> None:
        """Drop an entry."""
        me.entries.pop(key, None)
        me.proofs.pop(key, None)
        if not me.entries:
            ctx.objects.delete(me)

    @part.internal("read-unclaimed")
    def read(self, ctx: Context, me: List, after: str = "", only: str = "") -> dict[str, Any]:
        """Return a page of entries. Chargebacks are removed, so that each is collected once.

        Each item of `entries` is an `Entry` plus its `key`, `receipt` and `token`. `after` is the last key of
        the previous page, and `only` selects a single key. Either is ignored if it is empty.
        """
        keys = sorted(key for key in me.entries if key > after and only in ("", key))[:PAGE_ENTRIES]
        page = [{**me.entries[key], **me.proofs[key], "key": key} for key in keys]
        for entry in page:
            if entry["state"] == "chargeback":
                self.remove(ctx, me, entry["key"])
        return {"entries": page}

    @part.internal("list-products")
    def list_products(self, ctx: Context, me: List) -> dict[str, list[str]]:
        """Return the store's IDs of the products that wait here."""
        paid = (entry for entry in me.entries.values() if entry["state"] != "chargeback")
        return {"products": sorted({entry["sale"]["product"] for entry in paid})}

    @part.internal("expire-unclaimed")
    def _expire(self, ctx: Context, me: List) -> None:
        """Remove the entries after `KEPT_S`. For owed goods, the cluster's downtime does not count."""
        remaining_s = 0.0  # until the last of the kept entries is due; 0 if none is kept
        for key, entry in list(me.entries.items()):
            if "waits_since" not in entry:
                # A sale without a time counts from the last `add`, which set this timer `KEPT_S` ago. That
                # estimate is stored, because it would move forward with each later run.
                entry["waits_since"] = entry["sale"].get("at") or ctx.now - KEPT_S
            since = entry["waits_since"]
            due = since + KEPT_S + ctx._stopped_s(since)
            has_owed_goods = entry["state"] in ("waiting", "listed")
            if has_owed_goods and due > ctx.now:
                remaining_s = max(remaining_s, due - ctx.now)
            else:
                self.remove(ctx, me, key)
        if remaining_s:
            ctx.timer("end").set(self._expire, after_s=remaining_s)
