"""The account dialog and the login of the templates with accounts, as `trade` uses them."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.console.page.tab import SIZES
from tests.integration.pages.games import Trade
from tests.integration.pages.screen import Screen
from tests.integration.pages.server import Server, serve
from tests.support.browser import CHROMIUM
from tests.support.cluster import wait_for

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

NUMBERS = itertools.count(100)
PASSWORD = "seven salty seas"
GUEST = "You are a guest in this browser"


class Device(Screen):
    def user(self) -> str:
        return self.run("JSON.parse(localStorage.game).user")

    def open_account(self) -> None:
        self.until("me.innerText && t.press(me)")
        self.sees("Download my data")

    def submit(self, button: str, **fields: str) -> None:
        """Fill in the form with this button, and press Enter in its last field."""
        self.until(f"t.find({json.dumps(button)})")
        for name, text in fields.items():
            self.run(f"t.find({json.dumps(button)}).form.elements.{name}.select()")
            self.run(f"t.find({json.dumps(button)}).form.elements.{name}.focus()")
            self.send("Input.insertText", text=text)
        self.key("Enter", "\r")

    def reads(self, text: str) -> None:
        """Wait for a message inside the dialog."""
        self.until(f"document.querySelector('#account [role=alert]').innerText.includes({json.dumps(text)})")

    def register(self, prefix: str = "ann") -> str:
        account = f"{prefix}{next(NUMBERS)}"
        self.open_account()
        self.submit("Register", name=account, password=PASSWORD)
        self.reads("You are registered")
        return account

    def sign_in(self, account: str) -> None:
        self.open_account()
        self.submit("Sign in", name=account, password=PASSWORD)
        self.press("Leave it and sign in")
        self.sees(f"You are signed in as {account}")

    def check_playable(self) -> None:
        self.press("Close")
        self.say(text := f"Hello {next(NUMBERS)}")
        self.sees(text)
        assert self.problems == []


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with serve(Trade, tmp_path_factory.mktemp("trade") / "game") as started:
        yield started


@pytest.fixture(scope="module")
def devices(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Device]]:
    with (
        closing(Device(tmp_path_factory.mktemp("home"))) as home,
        closing(Device(tmp_path_factory.mktemp("phone"))) as phone,
    ):
        yield [home, phone]


def visit(device: Device, server: Server) -> Iterator[Device]:
    device.visit(f"http://127.0.0.1:{server.cluster.ports[0]}/", "")
    device.until("me.innerText")
    yield device
    device.open("about:blank")


@pytest.fixture
def home(devices: list[Device], server: Server) -> Iterator[Device]:
    yield from visit(devices[0], server)


@pytest.fixture
def phone(devices: list[Device], server: Server) -> Iterator[Device]:
    yield from visit(devices[1], server)


@pytest.mark.ci
def test_signing_in_asks_first_and_signing_out_leaves_nothing(home: Device, phone: Device) -> None:
    account, guest = home.register(), phone.user()
    phone.open_account()
    phone.submit("Sign in", name=account, password=PASSWORD)
    phone.sees("leaves this guest's progress behind")
    phone.key("Enter", "\r")  # the focus is on Cancel
    phone.until("t.find('Sign in')")
    assert phone.user() == guest

    phone.press("Sign in")  # the fields have kept their text
    phone.press("Leave it and sign in")
    phone.sees(f"You are signed in as {account}")
    assert phone.user() == home.user()
    key = phone.run("JSON.parse(localStorage.game).token")

    phone.run("sessionStorage.invitation = 'party'")
    phone.press("Sign out")
    phone.reads("You have signed out")
    phone.sees(GUEST)
    storage = phone.run("JSON.stringify([localStorage, sessionStorage])")
    assert not [trace for trace in (key, home.user(), account, "party") if trace in storage]
    phone.check_playable()


def test_refusals_are_shown_in_the_dialog_and_keep_the_text(home: Device) -> None:
    home.open_account()
    home.submit("Register", name="nobody", password="short")
    home.reads("a password must have 8")
    home.submit("Sign in", name="nobody", password="not the password")
    home.press("Leave it and sign in")
    home.reads("wrong")
    inputs = "[...account.querySelectorAll('input')].slice(1).map(input => [input.autocomplete, input.value])"
    assert home.run(inputs) == [
        ["username", "nobody"],
        ["new-password", "short"],
        ["username", "nobody"],
        ["current-password", "not the password"],
    ]
    home.submit("Rename", nickname="Annie")
    home.reads("Your name has been changed")
    home.until("me.innerText === 'Annie'")


def test_the_export_is_downloaded(home: Device, tmp_path: Path) -> None:
    account = home.register()
    home.send("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    home.press("Download my data")
    file = tmp_path / "my-data.json"
    wait_for("the download", lambda: file.exists() and account in file.read_text())
    home.press("Download my data")
    home.reads("That was too fast")


@pytest.mark.parametrize("is_open", [True, False], ids=["open", "closed"])
@pytest.mark.parametrize("deleter", ["first", "second"])
def test_an_account_is_deleted_on_another_device(
    home: Device, phone: Device, deleter: str, is_open: bool
) -> None:
    phone.sign_in(home.register())
    active, other = (home, phone) if deleter == "first" else (phone, home)
    url = other.run("location.href")
    if not is_open:
        other.open("about:blank")
    active.press("Delete my account")
    active.submit("Delete for good", password=PASSWORD)
    active.reads("Your account has been deleted")
    active.check_playable()
    if not is_open:
        other.open(url)
    other.reads("deleted")
    other.sees(GUEST)
    other.check_playable()


def test_a_password_reset_signs_out_a_player_at_sea(home: Device, server: Server) -> None:
    account = home.register()
    home.press("Close")
    home.press("Open a match")
    home.until("t.find('Set sail')")
    assert server.cluster.ask("user", "reset-password", account)["signed_out"]
    home.reads("You were signed out")
    home.check_playable()


def test_a_new_password_signs_out_only_the_other_devices(home: Device, phone: Device) -> None:
    phone.sign_in(home.register())
    phone.press("Change my password")
    phone.submit("Change it", old=PASSWORD, new="eight salty seas")
    phone.reads("Your password has been changed")
    home.reads("You were signed out")
    phone.check_playable()


def test_a_kick_and_a_ban_are_explained_and_keep_the_guest(home: Device, server: Server) -> None:
    user = home.user()
    server.cluster.ask("session", "kick", user)
    home.sees("The game has ended your session")
    home.press("Reload")
    home.until("me.innerText && !document.querySelector('dialog[open]')")
    server.cluster.ask("user", "ban", user, "--because", "piracy")
    home.sees("You are banned: piracy")
    home.reload()
    home.sees("You are banned: piracy")
    home.key("Escape")
    home.key("Escape")
    home.until("document.querySelector('dialog:modal')")
    assert home.user() == user
    assert home.problems == []


@pytest.mark.parametrize("deletes", [False, True], ids=["sign-out", "deletion"])
def test_leaving_ends_the_game_in_a_second_tab(home: Device, phone: Device, deletes: bool) -> None:
    phone.sign_in(home.register())
    user = phone.user()
    phone.send("Runtime.evaluate", expression="void open(location.href, 'second')", userGesture=True)
    second = "open('', 'second').document"
    phone.send("Page.bringToFront")
    phone.until(f"{second}.getElementById('me').textContent")
    phone.press("Delete my account" if deletes else "Sign out")
    if deletes:
        phone.submit("Delete for good", password=PASSWORD)
    phone.until(f"{second}.body.textContent.includes('continues in another tab')")
    phone.reads("Your account has been deleted" if deletes else "You have signed out")
    assert phone.user() != user
    phone.check_playable()
    phone.run("open('', 'second').close()")


def test_the_dialog_fits_every_screen(home: Device) -> None:
    def check() -> None:
        for width, height in SIZES:
            home.look(width=width, height=height)
            assert home.layout_faults() == [], (width, height)

    home.open_account()
    check()
    home.press("Close")
    home.register("W" * 60)
    check()
    home.press("Delete my account")
    home.sees("for good?")
    check()
