"""Commands change the tables of nodes in a cluster.toml, and leave the rest as the user wrote it."""

from __future__ import annotations

import tomllib

import pytest

from connserver.config import Endpoint, NodeConfig
from connserver.config.node_tables import with_groups, with_leaving, with_node, without_node
from connserver.errors import ClusterError

TEXT = """\
# a world
[cluster]
name = "world"   # ours

[[nodes]]
name = "n1"
gateways = [
  "10.77.0.11:9000",  # the first
]

# the second one,
# in the cellar
[[nodes]]
host = "10.77.0.12"
name = "n2"

[limits]
burst = 3
"""
ADDED = """\
[[nodes]]
name = "n4"
host = "10.77.0.14"
gossip_port = 9410
gateways = ["10.77.0.14:9000"]
"""
N4 = NodeConfig(name="n4", host="10.77.0.14", gossip_port=9410, gateways=(Endpoint("10.77.0.14", 9000),))


def test_adding_and_removing_a_node_restores_the_file() -> None:
    text = with_node(TEXT, N4)
    assert text == TEXT.replace("\n[limits]", f"\n{ADDED}\n[limits]")
    assert without_node(text, "n4") == TEXT


def test_removing_a_node_removes_the_comment_above_it() -> None:
    text = without_node(TEXT, "n2")
    assert "cellar" not in text and "the first" in text
    assert text.endswith("]\n\n[limits]\nburst = 3\n")


def test_new_machines_find_the_number_of_groups_in_the_file() -> None:
    text = with_groups(TEXT, 1)
    assert text == TEXT.replace("# ours\n", "# ours\npartition_groups = 1\n")
    assert with_groups(text, 2) == text, "the file has it"
    assert with_groups(TEXT, 4) == TEXT, "the default"
    assert with_groups("", 1).startswith("[cluster]\npartition_groups = 1\n")


def test_a_node_is_marked_as_leaving() -> None:
    leaving = NodeConfig(name="n2", leaving=True)
    removing = with_leaving(TEXT, NodeConfig(name="n2", leaving=True, removing=True))
    assert "leaving = true\nremoving = true\n" in removing
    assert with_leaving(removing, NodeConfig(name="n2")) == TEXT
    assert with_leaving(TEXT, leaving) == TEXT.replace('"n2"\n', '"n2"\nleaving = true\n')
    explicit = TEXT.replace('name = "n2"\n', 'name = "n2"\nleaving = false\n')
    assert with_leaving(explicit, leaving) == with_leaving(TEXT, leaving)


@pytest.mark.parametrize("text", ["", '[cluster]\nname = "x"', '[cluster]\nname = "x"\n\n'])
def test_the_default_node_is_written_out_when_another_is_added(text: str) -> None:
    added = with_node(text, N4)
    assert added.startswith(text.rstrip("\n")) and added.endswith(ADDED)
    assert '[[nodes]]\nname = "n1"\nhost = "127.0.0.1"\ngateways = ["127.0.0.1:9000"]\n\n[[nodes]]' in added


def test_scattered_tables_keep_their_places_and_comments() -> None:
    first = '[[nodes]]\nname = "n1"\n\n# the game\n[[plugins]]\npath = "game"\n\n'
    second = '# rented\n[[nodes]]  # until May\nname = "n2"\n'
    rest = '\n# host = "old"\n\n# the chat\n[[plugins]]\npath = "chat"\n'
    text = first + second + rest
    assert with_node(text, N4) == f"{first}{second}\n{ADDED}{rest}"
    assert with_leaving(text, NodeConfig(name="n2", leaving=True)) == f"{first}{second}leaving = true\n{rest}"
    assert without_node(text, "n2") == first + rest.lstrip()
    assert with_groups(text, 1) == f"[cluster]\npartition_groups = 1\n\n{text}"


def test_a_line_separator_in_a_comment_does_not_shift_the_edit() -> None:
    comment = "# pasted\u2028from a\x85page\n"
    assert with_node(comment + TEXT, N4) == comment + with_node(TEXT, N4)
    assert without_node(comment + TEXT, "n2") == comment + without_node(TEXT, "n2")


def test_the_last_line_needs_no_line_end() -> None:
    text = '[[nodes]]\nname = "n1"  # ours'
    assert with_node(text, N4) == f"{text}\n\n{ADDED}"
    assert with_leaving(text, NodeConfig(name="n1", leaving=True)) == f"{text}\nleaving = true\n"
    assert with_groups("[cluster]", 1) == "[cluster]\npartition_groups = 1\n"


@pytest.mark.parametrize(
    "text",
    [
        'cluster = {name = "x"}\n[limits]\nburst = 3\n',
        'cluster.name = "x"\nlimits.burst = 3',
        'plugins = [\n  {path = "game"},\n]\n# ours\n[limits]\nburst = 3\n',
        '[ "cluster" ]\n[limits]\nburst = 3\n',
    ],
)
def test_the_number_of_groups_is_added_however_the_sections_are_written(text: str) -> None:
    expected = tomllib.loads(text)
    expected.setdefault("cluster", {})["partition_groups"] = 1
    assert tomllib.loads(with_groups(text, 1)) == expected


def test_an_inline_list_of_nodes_is_not_edited() -> None:
    with pytest.raises(ClusterError, match=r"write a \[\[nodes\]\] table for each node"):
        with_node('nodes = [{name = "n1"}]\n', N4)
