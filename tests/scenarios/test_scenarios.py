"""Text scenarios of the replication core: commands, a line of four dashes, and the expected output.

    pytest tests/scenarios             compare
    pytest tests/scenarios --rewrite   write the output into the files

Blocks are separated by an empty line. Commands are the methods of `Script` below. Heartbeats and
acknowledgements are left out of the output.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from connserver.protocol.ids import GroupId
from tests.simulation.stage import GROUP, Stage

FOLDER = Path(__file__).parent


class Script:
    """The commands of a scenario."""

    def __init__(self) -> None:
        self.stage = Stage()

    def run(self, command: str) -> list[str]:
        """Run one command line; returns its output."""
        word, *arguments = command.split()
        action: Callable[..., list[str] | None] = getattr(self, f"do_{word.replace('-', '_')}")
        self.stage.lines.clear()
        output = action(*arguments)
        return output if output is not None else list(self.stage.lines)

    def do_wait(self, milliseconds: str) -> None:
        """Let time pass."""
        self.stage.run(int(milliseconds))

    def do_form(self) -> list[str]:
        """The first start, without its output."""
        self.stage.form()
        return [f"primary {self.stage.primary}"]

    def do_deliver(self) -> None:
        """Deliver the messages in flight; no time passes."""
        self.stage.deliver()

    def do_nodes(self, *names: str) -> None:
        """Use other nodes than n1, n2 and n3; must be the first command."""
        self.stage = Stage(names=names)

    def do_attach(self, name: str, after: str = "0", state: str = "") -> None:
        """A worker is ready."""
        self.stage.attach(name, int(after), int(state) if state else None)
        self.stage.deliver()

    def do_detach(self, name: str, *final_payloads: str) -> None:
        """The worker process has exited."""
        words = tuple(word.encode() for word in final_payloads)
        self.stage.sets[name].detach(GROUP, self.stage.now, words)
        self._turn(name)

    def do_submit(self, name: str, *payloads: str) -> None:
        """The worker submits entries."""
        self.stage.submit(name, *payloads)
        self.stage.deliver()

    def do_barrier(self, name: str, token: str) -> None:
        """The worker requests a barrier for a read."""
        self.stage.barrier(name, int(token))
        self.stage.deliver()

    def do_archived(self, name: str, op: str) -> None:
        """The archive has everything up to this op."""
        self.stage.sets[name].archived(GroupId(0), int(op), self.stage.now)
        self._turn(name)

    def do_resign(self, name: str, target: str = "") -> list[str] | None:
        """Planned handoff."""
        reason = self.stage.sets[name].resign(GROUP, target or None, self.stage.now)
        if reason:
            return [reason]
        self._turn(name)
        return None

    def do_drained(self, name: str) -> None:
        """The worker has drained."""
        self.stage.sets[name].drained(GROUP, self.stage.grant(name), self.stage.now)
        self._turn(name)

    def do_disk_full(self, name: str, full: str) -> None:
        """The disk is full, or has space again."""
        self.stage.sets[name].set_disk_full(full == "yes", self.stage.now)
        self._turn(name)

    def do_crash(self, *names: str) -> None:
        """SIGKILL."""
        for name in names:
            self.stage.crash(name)

    def do_seems_dead(self, name: str, *seen_by: str) -> None:
        """Make these nodes see the process refuse connections."""
        for other in seen_by:
            self.stage.sets[other].peer_down(name, self.stage.now)
            self.stage._perform(other)
        self.stage.deliver()

    def do_restart(self, *names: str) -> None:
        """Start from what is on disk."""
        for name in names:
            self.stage.restart(name)

    def do_wipe(self, name: str) -> None:
        """An empty disk."""
        self.stage.wipe(name)

    def do_damage(self, name: str) -> None:
        """Flip a bit in the last record on the disk of a node that is down."""
        self.stage.damage(name)

    def do_begin_era(self, name: str, base: str = "", era: str = "0", view: str = "0") -> list[str] | None:
        """The operator's `recover`; without a base from the log of this node."""
        reason = self.stage.begin_era(
            name, int(base) if base not in ("", "-") else None, (int(era), int(view))
        )
        if reason:
            return [reason]
        self.stage.deliver()
        return None

    def do_problem(self, *names: str) -> list[str]:
        """The problem that `status` shows for these nodes."""
        return [f"{name}: {self.stage.problem(name) or '-'}" for name in names]

    def do_isolate(self, name: str) -> None:
        """Cut all links of a node."""
        self.stage.isolate(name)

    def do_cut(self, source: str, target: str) -> None:
        """Cut one direction of a link."""
        self.stage.cut(source, target)

    def do_heal(self) -> None:
        """Restore all links."""
        self.stage.heal()

    def do_hold_disk(self, name: str) -> None:
        """Writes are not done until `write`."""
        self.stage.hold_disk(name)

    def do_write(self, name: str) -> None:
        """Complete the writes."""
        self.stage.write(name)
        self.stage.deliver()

    def do_log(self, name: str) -> list[str]:
        """The log of one node."""
        replica = self.stage.replica(name)
        entries = " ".join(
            f"{op}:{replica.log.entry(op).payload.decode()}/v{replica.log.entry(op).view}"
            for op in range(replica.log.base + 1, replica.log.head + 1)
        )
        return [f"base {replica.log.base} commit {replica.commit} [{entries}]"]

    def do_status(self) -> list[str]:
        """One line per node."""
        lines = []
        for name in self.stage.names:
            if name not in self.stage.sets:
                lines.append(f"{name} down")
                continue
            replica = self.stage.replica(name)
            s = replica.describe()
            leads = " leads" if replica.leads else ""
            lines.append(
                f"{name} {s.status.value} era {s.era} view {s.view} log_view {s.log_view} "
                f"head {s.head} commit {s.commit}{leads}{' granted' if replica.grant else ''}"
            )
        return lines

    def _turn(self, name: str) -> None:
        self.stage._perform(name)
        self.stage.deliver()


def play(text: str) -> str:
    """Run a scenario, and return its text with the actual output."""
    script = Script()
    out: list[str] = []
    for block in text.strip().split("\n\n"):
        head = block.partition("\n----")[0]
        commands = [line for line in head.split("\n") if line and not line.startswith("#")]
        if not commands:
            out.append(block)
            continue
        output = [line for command in commands for line in script.run(command)]
        out.append("\n".join([head, "----", *(output or ["ok"])]))
    return "\n\n".join(out) + "\n"


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.txt")), ids=lambda path: path.stem)
def test_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    """The output is that in the file."""
    text = path.read_text()
    played = play(text)
    if request.config.getoption("--rewrite", default=False):
        path.write_text(played)
    assert played == path.read_text(), f"pytest {path.parent.name} --rewrite, then read the diff"


def test_a_wrong_expectation_is_detected() -> None:
    """A wrong expectation differs from the output."""
    assert play("form\n----\nprimary n2\n") == "form\n----\nprimary n1\n"
