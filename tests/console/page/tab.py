"""Drives a page in a headless Chromium through what a user sees: the labels of buttons, links and fields."""

from __future__ import annotations

import base64
import itertools
import json
import time
import urllib.request
from pathlib import Path
from typing import Any

from websockets.sync.client import connect

from tests.support.browser import PAGE_S, Browser

HELPERS = """
window.t = {
  name: one => (one.getAttribute("aria-label") ?? one.textContent).replace(/\\s+/g, " ").trim(),
  scope: () => document.querySelector("dialog[open]") ?? document.body,
  find: name => [...t.scope().querySelectorAll("button, a, summary")].find(
    one => t.name(one) === name && one.checkVisibility() && !one.disabled),
  press: one => {
    one?.focus();
    one?.click();
    return one;
  },
  field: name => {
    const label = [...t.scope().querySelectorAll("label")].find(one => t.name(one).startsWith(name));
    return label && (label.control ?? label.querySelector("input, select, textarea"));
  },
};
"""

SIZES = ((1280, 800), (390, 720), (844, 390))
"""A desktop, and a phone held upright and sideways."""


class PageError(AssertionError):
    """An expression could not be evaluated: it threw an error, or the page navigated away."""


class Tab:
    """One page. `problems`: errors that the browser has reported, such as refused styles."""

    def __init__(self, profile: Path, *flags: str) -> None:
        self._browser = Browser(profile, "about:blank", "--remote-debugging-port=0", *flags)
        self._numbers = itertools.count(1)
        self.problems: list[str] = []
        self.requests: list[str] = []
        self._unanswered: dict[str, str] = {}
        self._failed: list[str] = []
        file, until = profile / "DevToolsActivePort", time.monotonic() + PAGE_S
        while not (file.exists() and file.read_text().count("\n")):
            assert time.monotonic() < until, "Chromium has not started"
            time.sleep(0.02)
        port = file.read_text().split("\n")[0]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/json/list") as answer:
            (page,) = [target for target in json.load(answer) if target["type"] == "page"]
        self._connection = connect(
            page["webSocketDebuggerUrl"], max_size=None, proxy=None, ping_interval=None
        )
        self._socket = self._connection.__enter__()
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.send(f"{domain}.enable")
        self.send("Page.addScriptToEvaluateOnNewDocument", source=HELPERS)

    def close(self) -> None:
        self._connection.__exit__(None, None, None)
        self._browser.__exit__()

    def send(self, method: str, **parameters: Any) -> Any:
        """A command of the DevTools protocol, and its result."""
        number = next(self._numbers)
        self._socket.send(json.dumps({"id": number, "method": method, "params": parameters}))
        while True:
            message = json.loads(self._socket.recv(2 * PAGE_S))
            if message.get("id") == number:
                if "error" in message:
                    raise PageError(message["error"])
                return message["result"]
            self._note(message)

    def _note(self, message: Any) -> None:
        params = message.get("params", {})
        match message.get("method"):
            case "Runtime.exceptionThrown":
                details = params["exceptionDetails"]
                self.problems.append(details.get("exception", {}).get("description") or details["text"])
            case "Log.entryAdded" if (
                params["entry"]["level"] == "error" and params["entry"]["source"] != "network"
            ):
                self.problems.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")
            case "Network.requestWillBeSent":
                self.requests.append(params["request"]["url"])
                self._unanswered[params["requestId"]] = params["request"]["url"]
            case "Network.loadingFinished":
                self._unanswered.pop(params["requestId"], None)
            case "Network.loadingFailed" if url := self._unanswered.pop(params["requestId"], ""):
                self._failed.append(f"{url} {params['errorText']}")

    def run(self, code: str) -> Any:
        """The value of an expression in the page."""
        done = self.send("Runtime.evaluate", expression=code, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in done:
            raise PageError(done["exceptionDetails"]["exception"]["description"])
        return done["result"].get("value")

    def open(self, url: str) -> None:
        """Load a page from scratch."""
        self.send("Page.navigate", url="about:blank")
        self.send("Page.navigate", url=url)
        self.until("document.readyState === 'complete'", url)

    def reload(self) -> None:
        self.run("window.isOld = true")
        self.send("Page.reload")
        self.until("!window.isOld && document.readyState === 'complete'")

    def until(self, look: str, what: str = "") -> None:
        """Wait until an expression is true in the page. Evaluation errors are ignored meanwhile, because the
        page may be partly rendered or reloading.
        """
        end = time.monotonic() + PAGE_S
        while True:
            try:
                if last := self.run(f"Boolean({look})"):
                    return
            except PageError as error:
                last = error
            assert time.monotonic() < end, f"{what or look}: {last}\n{self._described()}"
            time.sleep(0.02)

    def _described(self) -> str:
        says, unanswered = self.run("document.body?.innerText.slice(0, 2000)"), [*self._unanswered.values()]
        return f"{says=}\n{self.problems=}\n{unanswered=}\n{self._failed=}"

    def sees(self, text: str) -> None:
        """Wait until the page shows this text."""
        self.until(f"document.body.innerText.includes({json.dumps(text)})", text)

    def press(self, name: str) -> None:
        """Click on a button or link, as soon as it is there."""
        self.until(f"t.press(t.find({json.dumps(name)}))", name)

    def fill(self, name: str, text: str) -> None:
        """Replace the text of a field."""
        self.until(f"t.field({json.dumps(name)})", name)
        is_choice = self.run(f"t.field({json.dumps(name)}).matches('select')")
        if is_choice:
            self.run(
                f"{{ const one = t.field({json.dumps(name)}); one.value = {json.dumps(text)}; "
                "one.dispatchEvent(new Event('input', {bubbles: true})); "
                "one.dispatchEvent(new Event('change', {bubbles: true})); }"
            )
            return
        self.run(f"{{ const one = t.field({json.dumps(name)}); one.focus(); one.select(); }}")
        self.send("Input.insertText", text=text)

    def key(self, key: str, text: str = "") -> None:
        """Press a key, such as "Tab"."""
        codes = {"Tab": 9, "Enter": 13, "Escape": 27, "/": 191}
        event = {"key": key, "windowsVirtualKeyCode": codes[key], **({"text": text} if text else {})}
        self.send("Input.dispatchKeyEvent", type="keyDown", **event)
        self.send("Input.dispatchKeyEvent", type="keyUp", **event)

    def look(self, *, width: int, height: int, dark: bool = False) -> None:
        """Set the window size and the preferred colour scheme."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.send("Emulation.setDeviceMetricsOverride", **size)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.send("Emulation.setEmulatedMedia", features=[scheme])

    def layout_faults(self) -> list[str]:
        """Return the broken words, and the controls that are covered, out of reach or without a label."""
        return self.run(Path(__file__).with_name("layout.js").read_text())

    def picture(self, file: Path) -> None:
        """Save a screenshot as a PNG."""
        shot = self.send("Page.captureScreenshot", format="png")
        file.write_bytes(base64.b64decode(shot["data"]))
