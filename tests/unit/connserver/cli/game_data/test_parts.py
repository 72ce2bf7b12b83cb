"""Parts of the command line and the supervisor: progress, log lines, pages, short forms of messages."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from connserver.admin.host.startup_progress import progress, shown_endpoint
from connserver.cli import main
from connserver.cli.output import console, echo, print_json, table
from connserver.cli.screen import SLOW_S, Screen, as_typed, page_address, show_table
from connserver.cluster.messages import ProcessRecord
from connserver.config import load_cluster
from connserver.runtime.log_files import LogFile, lines, parse
from connserver.runtime.web_files import find
from connserver.storage.lock import StateLock
from connserver.supervisor.events import BecameReady, Waiting
from connserver.supervisor.forkserver import Lines
from connserver.supervisor.launcher import status_event
from connserver.supervisor.link import storage_state
from connserver.supervisor.rotation import rotate
from connserver.supervisor.shell import MODULES, loading_order, spawn_modules
from connserver.system import describe_exit
from connserver.telemetry.last_line import LAST_LINE_CHARS, last_log_line


def record(name: str, role: str, state: str, reason: str = "", endpoint: str = "") -> ProcessRecord:
    return ProcessRecord("n1", role, name, 1, state, 0, endpoint, reason)


def test_bytes_are_printed_as_clients_get_them(capsys: pytest.CaptureFixture[str]) -> None:
    print_json({"data": b"\0\xff", "text": "é"}, pretty=False)
    assert capsys.readouterr().out == '{"data": "AP8=", "text": "é"}\n'


def test_texts_of_users_stay_texts_on_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    forged = "lobby\n\x9b31mroot\u202e\x1b[2J"
    console().print(table(("room",), [(forged,)]))
    print_json({"room": forged}, pretty=False)
    out, shown = capsys.readouterr().out, r"lobby\n\u009b31mroot\u202e\u001b[2J"
    assert [line.strip() for line in out.splitlines()] == ["room", shown, f'{{"room": "{shown}"}}']
    assert json.loads(out.splitlines()[2]) == {"room": forged}
    echo("Prix : 5\u00a0€ 👩‍🎨 می‌خواهم")
    assert capsys.readouterr().out == "Prix : 5\u00a0€ 👩‍🎨 می‌خواهم\n"


@pytest.mark.posix("arguments are not bytes on Windows")
def test_arguments_that_are_not_utf_8_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_status:
        main(["send", "caf\udce9"])
    assert exit_status.value.code == 2
    assert r"the argument b'caf\xe9' is not UTF-8" in capsys.readouterr().err


class TestProgress:
    def test_roles_are_counted_and_what_is_waited_for_is_named(self) -> None:
        now = progress(
            [
                record("storage", "storage", "starting", "no connection"),
                record("g-n1", "gossip", "ready"),
                record("w-n1-0", "worker", "ready"),
                record("w-n1-1", "worker", "starting"),
            ]
        )
        assert now.steps == ("PostgreSQL …", "gossip ready", "workers 1/2 …")
        assert now.reached == ("gossip ready",)
        assert now.waits == ("storage: no connection",)
        assert not now.ready and not now.hopeless

    def test_a_worker_left_down_does_not_keep_the_start_from_its_end(self) -> None:
        now = progress([record("g", "gossip", "ready"), record("w", "worker", "failed", "five deaths")])
        assert now.ready and not now.hopeless
        assert [row.name for row in now.failed] == ["w"]

    @pytest.mark.parametrize("role", ["forkserver", "storage", "gossip"])
    def test_a_start_without_a_needed_process_is_hopeless(self, role: str) -> None:
        assert progress([record("x", role, "failed"), record("w", "worker", "starting")]).hopeless

    def test_one_gossip_of_several_is_not_all(self) -> None:
        other = ProcessRecord("n2", "gossip", "g-n2", 1, "ready", 0, "", "")
        stuck = ProcessRecord("n1", "worker", "w-n1-0", 0, "starting", 0, "", "")
        now = progress([record("g-n1", "gossip", "failed"), other, stuck])
        assert now.ready and not now.hopeless

    def test_a_group_whose_workers_are_all_left_down_is_named_if_gateways_miss_it(self) -> None:
        gateway = record("gw-n1-0", "gateway", "starting", "waiting")
        down = [record(f"w-{node}-1", "worker", "failed", "its plugin is broken") for node in ("n1", "n2")]
        other = record("w-n1-0", "worker", "ready")
        now = progress([record("g-n1", "gossip", "ready"), other, *down, gateway])
        assert now.unserved == (1,) and not now.ready
        assert now.reasons == "w-n1-1, w-n2-1 its plugin is broken"
        assert progress([other, down[0], record("w-n2-1", "worker", "backoff"), gateway]).unserved == ()
        assert progress([other, *down]).unserved == ()

    def test_nothing_is_to_be_tried_after_a_gateway_has_failed(
        self, capsys: pytest.CaptureFixture[str]
    ) -> None:
        for state, advice in (("ready", "Now try:"), ("failed", "A gateway has failed")):
            show_table([record("gw", "gateway", state)], Path("cluster.toml"), foreground=False)
            assert [line for line in capsys.readouterr().out.splitlines() if line.startswith(advice)]

    @pytest.mark.parametrize(
        ("settings", "states", "address"),
        [
            ('files = "web"', ("ready", "ready"), "http://[::1]:7001/"),
            ('files = "web"', ("failed", "ready"), "http://127.0.0.1:7002/"),
            ('files = "web"', ("failed", "failed"), ""),
            ('files = "web"\nproxy_protocol = true', ("ready", "ready"), ""),
            ('files = "missing"', ("ready", "ready"), ""),
            ("", ("ready", "ready"), ""),
        ],
    )
    def test_only_a_page_that_a_browser_can_open_is_named(
        self, tmp_path: Path, settings: str, states: tuple[str, str], address: str
    ) -> None:
        gateways = ["[::1]:7001", "0.0.0.0:7002"]
        (tmp_path / "web").mkdir()
        (tmp_path / "web/index.html").write_text("hello")
        (tmp_path / "cluster.toml").write_text(
            f'[[nodes]]\nname = "n1"\ngateways = {gateways}\n'
            f"[auth]\nallow_anonymous = true\n[gateway]\n{settings}"
        )
        config = load_cluster(tmp_path / "cluster.toml", environ={"CS_STATE_DIR": str(tmp_path / "state")})
        records = [record("gw", "gateway", states[index], endpoint=gateways[index]) for index in (0, 1)]
        assert page_address(config, records) == address

    def test_a_local_socket_is_shown_by_its_name(self) -> None:
        assert shown_endpoint(record("w", "worker", "ready", endpoint="ipc:///a/b/w.sock")) == "w.sock"
        assert shown_endpoint(record("gw", "gateway", "ready", endpoint="127.0.0.1:9000")) == "127.0.0.1:9000"


class TestLogs:
    def test_both_formats_read_the_same(self) -> None:
        wanted = {"time": "2026-01-31T12:00:00.123Z", "level": "info", "event": "x", "n": 3, "t": 'a "b"\n'}
        assert parse(r'time=2026-01-31T12:00:00.123Z level=info event=x n=3 t="a \"b\"\n"') == wanted
        assert (
            parse('{"time":"2026-01-31T12:00:00.123Z","level":"info","event":"x","n":3,"t":"a \\"b\\"\\n"}')
            == wanted
        )

    @pytest.mark.parametrize("text", ["Traceback (most recent call last):", "{broken", "[1]", ""])
    def test_other_lines_become_a_message(self, text: str) -> None:
        assert parse(text) == {"message": text}

    def test_a_line_without_a_time_stays_with_the_one_before(self) -> None:
        texts = ["time=2026-01-31T12:00:00.000Z a=1", "  File x", "time=2026-01-31T12:00:01.000Z a=2"]
        assert [line.time[17:19] for line in lines("p", texts)] == ["00", "00", "01"]

    def test_a_file_is_read_on_in_whole_lines_also_after_it_was_cut(self, tmp_path: Path) -> None:
        path = tmp_path / "w.log"
        path.write_text("one\ntw")
        log = LogFile(path)
        assert [line.text for line in log.last(5)] == ["one"]
        with path.open("a") as stream:
            stream.write("o\n")
        assert [line.text for line in log.read()] == ["two"]
        path.write_text("new\n")
        assert [line.text for line in log.read()] == ["new"]

    def test_a_log_that_is_too_large_is_moved_aside(self, tmp_path: Path) -> None:
        (tmp_path / "big.log").write_text("x" * 11)
        (tmp_path / "small.log").write_text("y" * 10)
        assert rotate(tmp_path, largest_bytes=10) == ["big"]
        assert (tmp_path / "big.log").read_text() == ""
        assert (tmp_path / "big.log.1").read_text() == "x" * 11
        assert (tmp_path / "small.log").read_text() == "y" * 10


class TestPages:
    @pytest.fixture
    def root(self, tmp_path: Path) -> Path:
        (tmp_path / "secret.txt").write_text("secret")
        root = tmp_path / "web"
        (root / "sub").mkdir(parents=True)
        for name in ("index.html", "a b.js", ".hidden", "sub/index.html"):
            (root / name).write_text(name)
        return root

    @pytest.mark.parametrize(
        ("target", "name"),
        [
            ("/", "index.html"),
            ("/index.html?v=2", "index.html"),
            ("/a%20b.js", "a b.js"),
            ("/sub//", "sub/index.html"),
        ],
    )
    def test_files_of_the_folder_are_there(self, root: Path, target: str, name: str) -> None:
        assert find(root, target) == root / name

    @pytest.mark.parametrize(
        "target",
        [
            "/none",
            "/.hidden",
            "/../secret.txt",
            "/%2e%2e/secret.txt",
            "/..%2fsecret.txt",
            "/sub/../../secret.txt",
            "/sub/..%5c..%5csecret.txt",
            "/index.html%00.js",
            "/%ff",
            "http://[/",
        ],
    )
    def test_other_files_are_not_found(self, root: Path, target: str) -> None:
        assert find(root, target) is None

    @pytest.mark.posix("it creates symbolic links and a FIFO")
    @pytest.mark.parametrize("target", ["/out", "/up/secret.txt", "/pipe"])
    def test_pipes_and_links_to_the_outside_are_not_found(self, root: Path, target: str) -> None:
        (root / "out").symlink_to(root.parent / "secret.txt")
        (root / "up").symlink_to(root.parent)
        os.mkfifo(root / "pipe")
        assert find(root, target) is None


class TestSupervisorParts:
    def test_the_last_log_line_is_shortened(self, tmp_path: Path) -> None:
        log = tmp_path / "x.log"
        assert last_log_line(log) == ""
        log.write_text("first\nlast  \n\n")
        assert last_log_line(log) == "last"
        log.write_text('time=2026 level=error node=n1 process=x event=gone reason="a b"\n')
        assert last_log_line(log) == 'event=gone reason="a b"'
        log.write_text("é" * 10_000)
        assert len(last_log_line(log)) == LAST_LINE_CHARS + 1

    @pytest.mark.parametrize(
        "ends",
        [
            "faulthandler.enable(); faulthandler._sigsegv()",
            "faulthandler.dump_traceback_later(0.01, exit=True); time.sleep(60)",
        ],
    )
    def test_after_a_dump_of_threads_it_is_the_innermost_call(self, tmp_path: Path, ends: str) -> None:
        log = tmp_path / "x.log"
        code = f"import faulthandler, threading, time\ndef boom():\n    {ends}\n"
        code += "threading.Thread(target=time.sleep, args=(60,), daemon=True).start()\nboom()"
        with log.open("w") as stream:
            subprocess.run([sys.executable, "-c", code], stderr=stream, timeout=60, check=False)
        assert last_log_line(log) == 'File "<string>", line 3 in boom'

    @pytest.mark.posix("it names signals")
    def test_exits_in_words(self) -> None:
        assert describe_exit(0) == "exit status 0"
        assert describe_exit(-9) == "killed by SIGKILL"
        assert describe_exit(-250) == "killed by signal 250"

    def test_a_status_line_becomes_an_event_if_it_is_valid(self) -> None:
        assert status_event("w", 5, {"ready": True, "endpoint": "here"}) == BecameReady("w", 5, "here")
        assert status_event("w", 5, {"waiting": "for it"}) == Waiting("w", 5, "for it")
        strange: list[object] = [{}, [], "ready", {"ready": "yes"}, None]
        for said in strange:
            assert status_event("w", 5, said) is None

    def test_lines_can_arrive_in_any_pieces(self) -> None:
        reader = Lines()
        data = b'{"a":1}\nnot json\n[2]\n{"b":2}\n{"c"'
        found = [document for byte in data for document in reader.feed(bytes([byte]))]
        assert found == [{"a": 1}, {"b": 2}]
        assert reader.feed(b":3}\n") == [{"c": 3}]

    def test_every_role_is_loaded_and_storage_first(self) -> None:
        order = loading_order(MODULES)
        assert order[0].startswith("storage=")
        assert {load.split("=")[0] for load in order} == {"", *MODULES}

    def test_without_forking_the_packages_own_entries_are_started(self) -> None:
        assert spawn_modules(MODULES)["worker"] == "partition"
        assert spawn_modules({"worker": "fake"})["worker"] == "fake"

    @pytest.mark.parametrize(
        ("state", "reason", "wanted"),
        [
            ("ready", "", "ok"),
            ("starting", "", "unknown"),
            ("starting", "refused", "down"),
            ("backoff", "exit status 1", "down"),
            ("failed", "five deaths", "down"),
            ("stopped", "", "unknown"),
        ],
    )
    def test_the_state_of_storage_in_status(self, state: str, reason: str, wanted: str) -> None:
        assert storage_state([record("storage", "storage", state, reason)]) == {
            "state": wanted,
            "error": reason,
        }
        assert storage_state([])["state"] == "unknown"


class TestAStart:
    def test_a_slow_start_names_the_command_that_shows_why(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        now = 100.0
        monkeypatch.setattr("time.monotonic", lambda: now)
        monkeypatch.delenv("CONNSERVER_CALLED_AS", raising=False)
        shown = Screen("demo", Path("other.toml"))
        waiting = [record("g-n1", "gossip", "ready"), record("w-n1-0", "worker", "starting", "no log")]
        for _ in range(3):
            now += SLOW_S / 2 - 0.1
            shown.show(waiting)
        told = capsys.readouterr().out.splitlines()
        assert told[:2] == ["gossip ready", "w-n1-0: no log"]
        assert "`cs-cluster --cluster other.toml status`" in told[2]
        assert len(told) == 3, "each is shown once"


class TestTheNameOfTheProgram:
    def test_an_error_names_it_as_its_user_types_it(self, monkeypatch: pytest.MonkeyPatch) -> None:
        words = "it does not run; start it with `cs-cluster up x.toml`, and a cs-cluster is no cs"
        monkeypatch.delenv("CONNSERVER_CALLED_AS", raising=False)
        assert as_typed(words, {}) == words
        monkeypatch.setenv("CONNSERVER_CALLED_AS", "/my world/cs")
        assert as_typed(words, {}).replace('"', "'") == words.replace("`cs-cluster", "`'/my world/cs'")

    @pytest.mark.parametrize(
        ("line", "typed"),
        [
            ("down", "--cluster three.toml --state-dir /s down"),
            ("up", "--cluster three.toml --state-dir /s up"),
            ("plugin reload x", "--cluster three.toml --state-dir /s plugin reload x"),
            ("up other.toml", "up other.toml"),
            ("--cluster x …", "--cluster x …"),
            ("plugin build", "plugin build"),
            ("keygen", "keygen"),
        ],
    )
    def test_its_commands_select_the_same_cluster(
        self, monkeypatch: pytest.MonkeyPatch, line: str, typed: str
    ) -> None:
        monkeypatch.delenv("CONNSERVER_CALLED_AS", raising=False)
        given = {"cluster": "three.toml", "state_dir": "/s"}
        assert as_typed(f"stop it with `cs-cluster {line}`", given) == f"stop it with `cs-cluster {typed}`"

    def test_a_cluster_that_runs_is_stopped_with_the_file_that_was_given(self, tmp_path: Path) -> None:
        (tmp_path / "three.toml").write_text('[cluster]\nname = "x"\n[[nodes]]\nname = "n1"\n')
        arguments = [sys.executable, "-P", "-m", "connserver.cli", "up", "three.toml"]
        environment = {**os.environ, "CS_STATE_DIR": str(tmp_path), "CONNSERVER_CALLED_AS": "../cs"}
        with StateLock(tmp_path / "x"):
            done = subprocess.run(
                arguments, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
            )
        assert "already running" in done.stderr and "`../cs --cluster three.toml down`" in done.stderr
