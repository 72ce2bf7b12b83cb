"""Large objects are written as patches, and backups get whole images."""

from __future__ import annotations

import os

import pytest

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Cause, Deliver, Entry, GetSnapshot, Image, PatchedEntry, RecordedEntry
from partition.objects.store import Store
from partition.serving.backup import Backup
from partition.serving.entry_encoding import EntryEncoder
from tests.support.primary import Archive

LARGE = os.urandom(50_000)


def board(data: bytes | None) -> Image:
    return Image(7, "board", 1, data)


def test_only_the_first_image_under_a_grant_is_whole() -> None:
    backup = Backup(Store(), 0, 1, 0, Archive())
    states = [LARGE, LARGE[:30_000] + b"!" + LARGE[30_001:], LARGE[2:], None, LARGE, b"small", LARGE]
    encoder, sizes = EntryEncoder(), []
    for op, data in enumerate(states, start=1):
        if op == 3:
            encoder = EntryEncoder()  # a new primary, which does not know what the log contains
        payload = encoder.encode(Entry([board(data), Image(100 + op, "counter", 1, b"\x80")]))
        sizes.append(len(payload) > 50_000)
        assert backup.deliver(Deliver(0, 1, op, [payload]))
        image = backup.store.image(7)
        assert (image and image.data) == data
    assert sizes == [True, False, True, False, True, False, True]


def test_the_history_is_in_the_entries_only_while_it_is_kept() -> None:
    archive = Archive()
    backup, encoder = Backup(Store(), 0, 1, 0, archive), EntryEncoder()
    changed = board(LARGE[:30_000] + b"!" + LARGE[30_001:])
    cause = Cause(b"\1" * 16, 0, 5.0, 3, "ann", "board.write", [board(LARGE)], [])
    entries = [Entry([board(LARGE)]), RecordedEntry([changed], causes=[cause]), Entry([board(LARGE)])]
    payloads = [encoder.encode(entry) for entry in entries]
    assert [type(decode(payload)) for payload in payloads] == [Entry, RecordedEntry, PatchedEntry]
    assert backup.deliver(Deliver(0, 1, 1, payloads[:2]))
    assert backup.store.image(7) == changed
    assert archive.causes == [None, [cause]]


def test_entries_that_one_submission_joined_are_all_applied() -> None:
    """As earlier versions wrote them after a MemoryError, with what was never sent in between."""
    backup, encoder = Backup(Store(), 0, 1, 0, Archive()), EntryEncoder()
    changed = LARGE[:30_000] + b"!" + LARGE[30_001:]
    lost = [encoder.encode(Entry([board(LARGE), Image(8, "counter", 1, b"\x80")]))]
    lost += [encode(GetSnapshot(0, 1, 0)), encoder.encode(Entry([board(changed)]))]
    last = encoder.encode(Entry([board(changed[2:])]))
    joined = b"".join([last[:1], *(payload[1:] for payload in (*lost, last))])
    assert backup.deliver(Deliver(0, 1, 1, [joined]))
    assert backup.store.image(7) == board(changed[2:]) and backup.store.image(8) is not None
    with pytest.raises(ValueError, match="entry 2 of the log cannot be read"):
        backup.deliver(Deliver(0, 1, 2, [last + b"\xc1"]))


def test_entries_of_earlier_versions_are_read() -> None:
    backup = Backup(Store(), 0, 1, 0, Archive())
    assert backup.deliver(Deliver(0, 1, 1, [encode(Entry([board(LARGE)]))]))
    assert backup.store.image(7) == board(LARGE)
