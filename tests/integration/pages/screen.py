"""One player's browser."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from tests.console.page.tab import Tab

WIDTH = 390
HEIGHT = 664

Outage = Literal["closeConnection", "loseSignal", "endSession"]
"""The methods of `device` that take a page offline."""


class Screen(Tab):
    """A page of a phone's size, with `device.js`."""

    def __init__(self, profile: Path) -> None:
        super().__init__(profile)
        self.name = ""
        source = Path(__file__).with_name("device.js").read_text()
        self.send("Page.addScriptToEvaluateOnNewDocument", source=source)

    def visit(self, url: str, name: str) -> None:
        """Open a game as a new player. Only games without accounts use the name."""
        self.name = name
        self.problems.clear()
        self.look(width=WIDTH, height=HEIGHT)
        source = f"localStorage.clear(); sessionStorage.clear(); sessionStorage.player = {json.dumps(name)}"
        script = self.send("Page.addScriptToEvaluateOnNewDocument", source=source)
        self.send("Page.navigate", url=url)
        self.until("device.socket")
        self.send("Page.removeScriptToEvaluateOnNewDocument", **script)

    def quit(self) -> None:
        self.run("device.endSession()")
        self.open("about:blank")

    @contextmanager
    def offline(self, cause: Outage = "closeConnection") -> Iterator[None]:
        self.run(f"device.{cause}()")
        self.sees("Offline")
        yield
        self.run("device.isOffline = false; dispatchEvent(new Event('online'))")
        self.wait_until_online()

    def wait_until_online(self) -> None:
        self.until("!document.querySelector('dialog[open]') && !document.body.innerText.includes('Offline')")

    def rows(self, selector: str) -> list[list[str]]:
        return self.run(f"device.rows({json.dumps(selector)})")

    def labels(self) -> dict[str, list[float]]:
        return self.run("device.labels")

    def type_into(self, label: str, text: str) -> None:
        field = f"document.querySelector('input[aria-label=\"{label}\"]')"
        self.until(f"{field}.checkVisibility()")
        self.run(f"{field}.focus(); {field}.select()")
        self.send("Input.insertText", text=text)

    def say(self, text: str) -> None:
        self.type_into("message", text)
        self.key("Enter", "\r")

    def point_at(self, x: float, y: float) -> None:
        """Move the mouse over the first canvas. Both coordinates are percentages of its width."""
        box = self.run("scrollTo(0, 0); document.querySelector('canvas').getBoundingClientRect().toJSON()")
        scale = box["width"] / 100
        self.send(
            "Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + x * scale, y=box["y"] + y * scale
        )

    @contextmanager
    def holding(self, code: str) -> Iterator[None]:
        self.send("Input.dispatchKeyEvent", type="keyDown", code=code)
        yield
        self.send("Input.dispatchKeyEvent", type="keyUp", code=code)
