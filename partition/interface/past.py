"""Describes the objects of a backup as a worker would, from stored declarations instead of plugin code."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field

from connserver.cluster.admin_api.objects import KindDetails
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.world.declarations import AVATAR_OF
from partition.features.administration.objects import describe_object
from partition.features.sessions.auth.roles import USER_ROLE
from partition.objects.schema.kinds import PLUGIN_SET_KIND, USER
from partition.objects.schema.masking import Masking
from partition.objects.search.text_search import TextSearch
from partition.objects.stored_form import readable
from partition.versions.compatibility.declarations import Declarations
from partition.versions.plugin_set import PluginSet

__all__ = ["PLUGIN_SET_KIND", "USER_ROLE", "StoredOutline", "TextSearch", "describe_object", "read_outline"]


@dataclass
class StoredOutline:
    """What the plugins of all groups declared. `renamed` has the stored name of each renamed kind."""

    user_kind: str = USER
    masking: Masking = field(default_factory=Masking)
    methods: set[str] = field(default_factory=set)
    worlds: set[str] = field(default_factory=set)
    renamed: dict[str, str] = field(default_factory=dict)

    def hide(self, kind: str, names: Iterable[str]) -> None:
        """Treat these fields as sensitive."""
        self.masking.sensitive[kind] = sorted({*self.masking.sensitive.get(kind, ()), *names})


def read_outline(plugin_sets: Iterable[Image], present: KindDetails | None) -> StoredOutline:
    """Merge the groups' declarations. Raises ClusterError if the sensitive fields are unknown.

    `present` describes the running game. A field that has become sensitive since is hidden in the past too.
    """
    outline = StoredOutline()
    if present is not None:
        outline.user_kind = present.user
        outline.renamed = present.renamed
        outline.masking.declared.update(present.declared)
        for kind, names in present.sensitive.items():
            outline.hide(kind, names)
    stored = [PluginSet.of(fields) for _, fields in readable(plugin_sets)]
    knows_sensitive_fields = bool(stored)
    for plugin_set in stored:
        declarations = Declarations.unpack(plugin_set.declarations)
        if plugin_set.plugins and not declarations.plugins:
            # The group ran plugins, but their declarations are damaged, or its release did not store any.
            knows_sensitive_fields = False
        _add(outline, plugin_set, declarations)
    if not knows_sensitive_fields and present is None:
        raise ClusterError(
            "this backup does not record which fields are sensitive; repeat the command where the game is "
            "running, or start a copy with `cs-cluster up --from`"
        )
    # A user object from before the game declared its own kind of users can still be stored as USER, so
    # the same fields are hidden under that name, as in `Masking.of`.
    outline.hide(USER, outline.masking.sensitive.get(outline.user_kind, ()))
    return outline


def _add(outline: StoredOutline, plugin_set: PluginSet, declarations: Declarations) -> None:
    """Add what one group has stored. Kinds that no longer run still contribute their sensitive fields."""
    outline.user_kind = declarations.user_kind or outline.user_kind
    outline.methods.update(name for name, handler in declarations.handlers.items() if handler.is_running)
    for kind, declared in declarations.kinds.items():
        outline.hide(kind, declared.sensitive)
        if declared.is_running:
            outline.masking.declared[kind] = [
                slot.name for slot in declared.shape.slots.values() if slot.name
            ]
    for kind, name in plugin_set.once_sensitive:
        outline.hide(kind, [name])
    for fixed in plugin_set.fixed.values():
        if AVATAR_OF in fixed["options"]:
            outline.worlds.add(json.loads(fixed["options"][AVATAR_OF]))
