"""Keys for clients that read only names as keys."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.client.machine import CLIENT
from connserver.protocol.encodings import Encoding
from connserver.protocol.model import is_name, pack
from gateway.connection.delivery import Broadcast
from gateway.connection.earlier_clients import NAMES_ONLY, with_names


@pytest.mark.slow
@given(st.lists(st.text(max_size=256) | st.from_regex(r"\A[a-z_][a-z.]{0,40}\Z"), unique=True))
def test_each_key_gets_a_name_of_its_own(keys: list[str]) -> None:
    found: Any = with_names({"msg": "a", "list": [{key: key for key in keys}]})["list"]
    assert all(map(is_name, found[0])) and list(found[0].values()) == keys
    again: Any = with_names({"msg": "a", "list": [dict.fromkeys([*keys, *found[0]])]})["list"]
    assert len(again[0]) == len({*keys, *found[0]}), "a made name is a key of its own"


def test_paths_of_shared_fields_have_the_same_names() -> None:
    found: Any = with_names(
        {
            "msg": "room.shared",
            "set": {"a b": {"c": 1}},
            "gone": [["a b", "c"]],
            "splice": [[["a b"], 0, 1, []]],
        }
    )
    (name,) = found["set"]
    assert name != "a b" and found["gone"] == [[name, "c"]] and found["splice"] == [[[name], 0, 1, []]]


def test_a_message_without_such_keys_is_encoded_once_for_all_clients() -> None:
    usual = Broadcast(pack({"msg": "a", "by": {"ann": 1}}))
    assert usual.with_names is usual
    special = Broadcast(pack({"msg": "a", "by": {"ann smith": 1}}))
    assert special.with_names is special.with_names
    assert b"ann smith" in special.encoded(Encoding.JSON)
    assert b"ann smith" not in special.with_names.encoded(Encoding.JSON)


def test_the_current_client_reads_all_keys() -> None:
    assert CLIENT != NAMES_ONLY
