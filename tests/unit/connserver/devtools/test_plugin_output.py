"""What `dev` shows of the plugins: notes from log lines, how often, and in which pages."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from connserver.devtools.plugin_output import (
    MAX_IMMEDIATE_REPEATS,
    MAX_PAGE_NOTES,
    MAX_REPEAT_INTERVAL_S,
    Note,
    PageNotes,
    PluginOutput,
    RepeatThrottle,
    Sources,
    parse_note,
)
from connserver.telemetry.lines import json_line, logfmt, prepare

HEAD = {"time": "2026-01-01T00:00:00.000Z", "level": "error", "node": "n1", "process": "w-n1-0"}
COPY = "/var/lib/x/n1/plugins/0/game/0123456789abcdef0123456789abcdef"
TRACEBACK = f"""Traceback (most recent call last):
  File "/usr/lib/connserver/partition/kernel/handlers/dispatch.py", line 289, in _run
    value = method.function(context)
  File "{COPY}/main.py", line 7, in tick
    step(pawn)
  File "{COPY}/rules/steps.py", line 3, in step
    pawn.xx += 1
    ^^^^^^^
AttributeError: no 'xx'
did you mean 'x'?
"""


@pytest.fixture
def plugin(tmp_path: Path) -> Path:
    folder = tmp_path / "plugin"
    folder.mkdir()
    (folder / "plugin.toml").write_text('name = "game"\n')
    return folder


def sources(plugin: Path) -> Sources:
    return Sources([plugin], plugin.parent)


def written(event: str, form: str = "logfmt", **fields: object) -> str:
    """A line as a worker logs it."""
    return (json_line if form == "json" else logfmt)({**HEAD, "event": event}, prepare(fields)) + "\n"


def test_a_failure_names_the_lines_of_the_plugin(plugin: Path) -> None:
    what = "game.tick of plugin game 0.1.0 failed; the call was rolled back"
    note = parse_note({"event": "plugin.incident", "what": what, "traceback": TRACEBACK}, sources(plugin))
    assert note == Note(
        "error",
        "game.tick failed: AttributeError: no 'xx'\ndid you mean 'x'?",
        ("plugin/main.py:7: step(pawn)", "plugin/rules/steps.py:3: pawn.xx += 1"),
    )


@pytest.mark.parametrize(
    ("problem", "shown"),
    [
        ("plugin game: {0}/main.py:1: SyntaxError: no", "plugin/main.py:1: SyntaxError: no"),
        ("{0}/plugin.toml: unknown key 'x'", "plugin/plugin.toml: unknown key 'x'"),
        (f"plugin game: {COPY}/main.py:7: NameError: a", "plugin/main.py:7: NameError: a"),
        ("/elsewhere/x.py:1: no", "/elsewhere/x.py:1: no"),
        ("plugin game: no reply", "plugin game: no reply"),
    ],
)
def test_a_refused_change_begins_with_file_and_line(plugin: Path, problem: str, shown: str) -> None:
    published: list[str] = []
    notes = PageNotes(published.append)
    output = PluginOutput(plugin.parent, sources(plugin), lambda note, times: None, notes)
    text = output.not_reloaded(problem.format(plugin))
    assert text == f"{shown}; not reloaded, the previous version keeps running"
    assert [note["text"] for note in json.loads(published[-1])] == [text]


def test_a_call_that_reaches_nothing_is_an_error(plugin: Path) -> None:
    what = "a call of game.give at 00 had no effect: there is no object 00"
    note = parse_note(
        {"event": "plugin.incident", "what": what, "traceback": "The caller …"},
        sources(plugin),
    )
    assert note == Note("error", what)


def test_the_servers_own_log_lines_are_omitted(plugin: Path) -> None:
    assert parse_note({"event": "group.promoted", "view": 3}, sources(plugin)) is None


def test_a_repeated_error_is_counted() -> None:
    repeats, error = RepeatThrottle(), Note("error", "it failed")
    shown = [repeats.admit(error, now / 60) for now in range(60)]
    assert shown == [True] + 59 * [False]
    assert repeats.due(0.99) == []
    assert repeats.due(1.0) == [(error, 59)]
    assert not repeats.admit(error, 1.1)
    assert repeats.due(2.5) == []  # the pause has doubled
    assert repeats.due(3.0) == [(error, 1)]
    assert repeats.due(3.0 + MAX_REPEAT_INTERVAL_S) == []
    assert repeats.next_due is None
    assert repeats.admit(error, 100.0)  # it is news again


def test_identical_lines_are_throttled_after_a_few_repeats() -> None:
    repeats, line = RepeatThrottle(), Note("info", "collected")
    assert sum(repeats.admit(line, 0.0) for _ in range(30)) == MAX_IMMEDIATE_REPEATS


@pytest.mark.parametrize("form", ["logfmt", "json"])
def test_new_lines_reach_the_terminal_and_the_pages(plugin: Path, form: str) -> None:
    log = plugin.parent / "w-n1-0.log"
    log.write_text(written("process.prints", form, plugin="game", text="before the start"))
    shown: list[str] = []
    published: list[str] = []
    notes = PageNotes(published.append)

    async def read() -> None:
        output = PluginOutput(
            plugin.parent,
            sources(plugin),
            lambda note, times: shown.append(note.text),
            notes,
        )
        with log.open("a") as file:
            file.write(written("process.prints", form, plugin="game", text='a "text"'))
            file.write(written("plugin.says", form, plugin="game", text="a pawn", x_name="ann"))
        output.flush()
        assert [note["text"] for note in json.loads(published[-1])] == ['a "text"', "a pawn name=ann"]
        with log.open("a") as file:
            file.write(written("plugins.switched", form, revision=2))
            file.write(written("plugin.says", form, plugin="game", text="a pawn", x_name="ann"))
        output.flush()

    asyncio.run(read())
    assert shown == ['a "text"', "a pawn name=ann", "a pawn name=ann"]
    assert [note["text"] for note in json.loads(published[-1])] == ["a pawn name=ann"]


def test_errors_of_the_previous_version_are_shown_before_the_reload(plugin: Path) -> None:
    log = plugin.parent / "w-n1-0.log"
    log.touch()
    shown: list[tuple[str, int]] = []

    async def reload() -> None:
        def show(note: Note, times: int) -> None:
            shown.append((note.text, times))

        output = PluginOutput(plugin.parent, sources(plugin), show, PageNotes([].append))
        with log.open("a") as file:
            file.writelines(3 * [written("plugin.incident", what="old")])
            file.write(written("plugins.switched", revision=2))
            file.write(written("plugin.incident", what="new"))
        output.end_version()
        show(Note("info", "reloaded"), 1)
        await asyncio.sleep(0)

    asyncio.run(reload())
    assert shown == [("old", 1), ("old", 2), ("reloaded", 1), ("new", 1)]


def test_pages_keep_the_last_notes() -> None:
    published: list[str] = []
    notes = PageNotes(published.append)
    for number in range(MAX_PAGE_NOTES + 5):
        notes.add(Note("info", str(number)))
    notes.publish()
    assert [note["text"] for note in json.loads(published[-1])][:1] == ["5"]


def test_a_map_is_summarized_once_for_all_workers_until_it_changes(plugin: Path) -> None:
    shown: list[str] = []
    output = PluginOutput(
        plugin.parent, sources(plugin), lambda note, times: shown.append(note.text), PageNotes([].append)
    )
    texts = ["map a: 1\n  more", "map b: 1", "map a: 1\n  more", "map b: 2"]
    (plugin.parent / "w-n1-0.log").write_text("".join(written("map.summary", text=text) for text in texts))

    async def flush() -> None:
        output.flush()

    asyncio.run(flush())
    assert shown == ["map a: 1\n  more", "map b: 1", "map b: 2"]


def test_a_slow_handler_is_shown_again_only_when_it_is_much_slower_or_reloaded(plugin: Path) -> None:
    shown: list[Note] = []
    output = PluginOutput(
        plugin.parent, sources(plugin), lambda note, times: shown.append(note), PageNotes([].append)
    )
    lines = [
        written(
            "method.slow", method="a.b", plugin="game", milliseconds=ms, field="Hero.bag" if ms > 60 else None
        )
        for ms in (30, 59.5, 61, 25)
    ]
    (plugin.parent / "w-n1-0.log").write_text(
        "".join([*lines, written("plugins.switched", revision=2), lines[3]])
    )

    async def flush() -> None:
        output.flush()

    asyncio.run(flush())
    assert ["tracking Hero.bag" in note.text for note in shown] == [False, True, False]
    assert [note.text.partition(",")[0] for note in shown] == [
        f"a.b is slow: it took {ms} ms" for ms in (30, 61, 25)
    ]


def test_a_dump_of_threads_is_reduced_to_the_games_frames(tmp_path: Path) -> None:
    dump = [
        "Fatal Python error: Aborted",
        "",
        "Thread 0x000004f0 (most recent call first):",
        '  File "threading.py", line 363 in wait',
        f'  File "{tmp_path / "plugin" / "main.py"}", line 7 in tick',
        "Extension modules: msgspec._core (total: 1)",
    ]
    sources = Sources([tmp_path / "plugin"], tmp_path)
    assert [note for line in dump if (note := parse_note({"message": line}, sources))] == [
        Note("info", dump[0]),
        Note("error", "the worker was in tick()", ("plugin/main.py:7",)),
    ]
