"""Every setting declares how it can change, and `differences` lists the ones that did."""

from __future__ import annotations

from dataclasses import asdict, fields, make_dataclass, replace
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

from connserver.config import ClusterConfig, Endpoint, LocalConfig, NodeConfig, PluginConfig, SecretFiles
from connserver.config.changes import Change, change_of, stopped
from connserver.config.differences import differences
from connserver.config.schema import ClusterSection

STOPPED, ROLLING, PLUGINS = Change.STOPPED, Change.ROLLING, Change.PLUGINS
PLAIN = ClusterConfig()


def changed(section: str, **values: object) -> ClusterConfig:
    """The default configuration with other values in a section."""
    return replace(PLAIN, **{section: replace(getattr(PLAIN, section), **values)})  # type: ignore[arg-type]


def with_nodes(*nodes: NodeConfig) -> ClusterConfig:
    return replace(PLAIN, nodes=nodes)


def test_every_setting_declares_how_it_can_change() -> None:
    hints = get_type_hints(ClusterConfig)
    silent = []
    for section in fields(ClusterConfig):
        if section.name == "file":
            continue
        kind = hints[section.name]
        for item in fields((*get_args(kind), kind)[0]):
            if change_of(item, section) is None:
                silent.append(f"{section.name}.{item.name}")
    silent += [f"secrets.{item.name}" for item in fields(SecretFiles) if change_of(item) is None]
    assert silent == []


def test_each_difference_is_named_with_both_values() -> None:
    found = differences(PLAIN, changed("limits", burst=7, fields=9))
    assert [str(each) for each in found] == ["limits.fields: 64 → 9", "limits.burst: 4 → 7"]
    assert {each.change for each in found} == {ROLLING}
    assert differences(PLAIN, replace(PLAIN, file=Path("/elsewhere/cluster.toml"))) == []


@pytest.mark.parametrize(
    ("new", "text", "change"),
    [
        (changed("auth", jwt_roles_expire=False), "auth.jwt_roles_expire: true → false", ROLLING),
        (changed("log", level="debug"), 'log.level: "info" → "debug"', ROLLING),
        (changed("metrics", listen="127.0.0.1:1"), 'metrics.listen: "" → "127.0.0.1:1"', ROLLING),
        (changed("gateway", tls_key_file=Path("k")), 'gateway.tls_key_file: not set → "k"', ROLLING),
        (changed("auth", allow_anonymous=True), "auth.allow_anonymous: false → true", ROLLING),
        (changed("storage", dsn="host=db"), 'storage.dsn: "(not shown)" → "(not shown)"', STOPPED),
        (
            with_nodes(NodeConfig(name="n1", gateways=(Endpoint("::1", 1),))),
            'nodes[n1].gateways: ["127.0.0.1:9000"] → ["[::1]:1"]',
            ROLLING,
        ),
        (with_nodes(*PLAIN.nodes, NodeConfig(name="n2")), 'nodes.name: ["n1"] → ["n1", "n2"]', ROLLING),
        (replace(PLAIN, plugins=(PluginConfig(path=Path("p")),)), 'plugins.path: [] → ["p"]', PLUGINS),
    ],
)
def test_a_difference_has_the_change_class_of_its_setting(
    new: ClusterConfig, text: str, change: Change
) -> None:
    (found,) = differences(PLAIN, new)
    assert (str(found), found.change) == (text, change)
    assert (PLAIN.digest != new.digest) == (change is STOPPED)


def test_nodes_with_and_without_a_secret_refuse_each_other() -> None:
    def secret(path: str | None) -> ClusterConfig:
        file = None if path is None else Path(path)
        return replace(PLAIN, local=LocalConfig(secrets=SecretFiles(cluster_secret_file=file)))

    assert [each.change for each in differences(secret(None), secret("/a"))] == [STOPPED]
    assert [each.change for each in differences(secret("/a"), secret("/b"))] == [ROLLING]


def test_a_rolling_restart_unblocks_a_plugin() -> None:
    (found,) = differences(changed("local", blocked_plugin="e91938d7"), PLAIN)
    assert (found.setting, found.change) == ("blocked_plugin", ROLLING)


def test_a_setting_of_a_newer_release_does_not_separate_nodes() -> None:
    newer = make_dataclass(
        "Newer", [("further", str, stopped(""))], bases=(ClusterSection,), frozen=True, kw_only=True
    )
    for further, is_same in (("", True), ("used", False)):
        there = replace(PLAIN, cluster=newer(**asdict(PLAIN.cluster), further=further))
        assert (there.digest == PLAIN.digest) == is_same
        assert (there.section_digests == PLAIN.section_digests) == is_same
