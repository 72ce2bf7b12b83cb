"""HTTP with real processes: payments while workers are killed, calls with a token, and the page of a game."""

from __future__ import annotations

import hmac
import http.client
import json
import os
import random
import shutil
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from connserver.protocol.ids import even_groups, named_id
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for
from tests.support.http_requests import send, token

pytestmark = pytest.mark.integration

PLAYERS = [f"player{number}" for number in range(12)]
PAYMENTS = 600
GROUPS = 4
SETTINGS = """
[gateway]
files = "web"

[auth]
provider = "hmac"
secret_file = "secret"
"""


@pytest.fixture(scope="module")
def till() -> Iterator[Cluster]:
    with new_cluster(groups=GROUPS, plugins=[ROOT / "tests/integration/till"], more=SETTINGS) as started:
        shutil.copytree(ROOT / "tests/integration/till/web", started.folder / "web")
        shutil.copy(ROOT / "connserver/client/connserver.min.js", started.folder / "web")
        (started.folder / "secret").write_text("x" * 40)
        (started.folder / "secret").chmod(0o600)
        started.up()
        assert started.cli("secret", "set", "TILL_SECRET", given="sesame\n").returncode == 0
        yield started
        assert started.down() == 0


def call(cluster: Cluster, user: str, method: str, key: str = "", **arguments: object) -> object:
    headers = {"Authorization": f"Bearer {token(cluster, user)}", **({"Idempotency-Key": key} if key else {})}
    status, answer = send(cluster.ports[0], "POST", f"/call/{method}", arguments, headers)
    assert status == 200, answer
    return json.loads(answer)


class Provider:
    """A payment provider that retries each payment until it is answered, and repeats some even afterwards."""

    def __init__(self, ports: list[int], seed: int) -> None:
        self.answers: dict[str, set[bytes]] = {}
        self.repeated = 0
        self._ports = ports
        self._chance = random.Random(seed)
        self._payments = [
            {"id": f"{seed}-{number}", "player": self._chance.choice(PLAYERS), "coins": number % 7 + 1}
            for number in range(PAYMENTS // 4)
        ]
        self.bought = Counter[str]()
        for payment in self._payments:
            self.bought[str(payment["player"])] += int(str(payment["coins"]))
        self.thread = threading.Thread(target=self._send_all, daemon=True)
        self.thread.start()

    def _send_all(self) -> None:
        waiting = [*self._payments, *self._chance.sample(self._payments, len(self._payments) // 2)]
        self._chance.shuffle(waiting)
        while waiting:
            payment = waiting.pop()
            if not self._has_answer(payment):
                self.repeated += 1
                waiting.insert(self._chance.randrange(len(waiting) + 1), payment)

    def _has_answer(self, payment: dict[str, object]) -> bool:
        signature = hmac.new(b"sesame", json.dumps(payment).encode(), "sha256").hexdigest()
        try:
            port = self._chance.choice(self._ports)
            status, answer = send(port, "POST", "/pay", payment, {"X-Signature": signature})
        except OSError, http.client.HTTPException:
            time.sleep(0.05)  # its gateway was killed
            return False
        assert status in (200, 503), answer
        if status == 200:
            self.answers.setdefault(str(payment["id"]), set()).add(answer)
        return status == 200


def test_payments_count_once_while_workers_and_a_gateway_are_killed(till: Cluster) -> None:
    providers = [Provider(till.ports, seed) for seed in range(4)]
    for group in range(GROUPS):
        till.kill_primary(group)
        till.primary(group)
    os.kill(till.pid("gw-n2-0"), signal.SIGKILL)
    for provider in providers:
        provider.thread.join(300)
        assert not provider.thread.is_alive()
    bought = sum((provider.bought for provider in providers), Counter[str]())
    assert {player: call(till, player, "till.coins") for player in PLAYERS} == bought
    (book,) = till.ask("object", "list", "--kind", "book")["objects"]
    assert book["fields"]["coins"] == bought.total()
    answers = {number: given for one in providers for number, given in one.answers.items()}
    assert len(answers) == PAYMENTS and all(len(given) == 1 for given in answers.values())


def test_a_call_fails_when_a_crash_loses_the_thread_that_it_awaits(till: Cluster) -> None:
    with ThreadPoolExecutor(1) as threads:
        answer = threads.submit(call, till, "debtor", "till.advance")
        wait_for("the advance", lambda: call(till, "debtor", "till.coins") == 1)
        till.kill_primary(even_groups(GROUPS).of(named_id("user", "debtor")))
        assert answer.result() == {"code": "interrupted"}
    assert call(till, "debtor", "till.coins") == 0


def test_a_logged_secret_appears_in_no_file(till: Cluster) -> None:
    def incident() -> str:
        status, answer = send(till.ports[0], "POST", "/leak", None, {})
        assert status == 500
        return till.cli("logs", "--incident", json.loads(answer)["incident"]).stdout

    value = "correct-horse-battery"
    assert "run `cs-cluster secret set LEAKED`" in incident()
    assert till.cli("secret", "set", "LEAKED", given=value).returncode == 0
    assert "raised '[redacted]'" in incident()
    listed = till.ask("secret", "list")["secrets"]
    assert [(row["name"], row["problem"]) for row in listed] == [("LEAKED", ""), ("TILL_SECRET", "")]
    files = [
        file for file in till.log_dir.parent.rglob("*") if file.is_file() and "storage" not in file.parts
    ]
    assert files and not [file for file in files if value.encode() in file.read_bytes()]
    assert till.cli("secret", "remove", "LEAKED").returncode == 0
    assert "LEAKED is not set" in incident()


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_a_browser_plays_with_the_page_of_a_gateway(till: Cluster, tmp_path: Path) -> None:
    port = till.ports[1]
    with Browser(tmp_path / "profile", f"http://127.0.0.1:{port}/#{token(till, 'ann')}"):
        seen = wait_for("the page", lambda: json.loads(send(port, "GET", "/opened", None, {})[1]), PAGE_S / 4)
    assert seen == ["ann has 0"]
