"""`Line`, a blocking client connection on a plain socket."""

from __future__ import annotations

import socket

from tests.failures.wire import JSON, Fields, MessageSplitter, frame

ANSWER_S = 30.0


class Line:
    """A client connection. `events`: the received events, in order."""

    def __init__(self, address: tuple[str, int], encoding: str = JSON) -> None:
        self.events: list[Fields] = []
        self._socket = socket.create_connection(address, timeout=ANSWER_S)
        self._encoding = encoding
        self._cutter = MessageSplitter(encoding)
        self._answers: list[Fields] = []

    def __enter__(self) -> Line:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def send(self, *messages: Fields) -> None:
        """Send messages without waiting for replies."""
        self._socket.sendall(b"".join(frame(self._encoding, message) for message in messages))

    def receive(self) -> Fields:
        """The next reply; OSError if none arrives in time."""
        while not self._answers:
            data = self._socket.recv(65_536)
            if not data:
                raise ConnectionError("closed by the gateway")
            for message in self._cutter.feed(data):
                (self._answers if "status" in message else self.events).append(message)
        return self._answers.pop(0)

    def receive_all(self, seconds: float) -> list[Fields]:
        """Wait for a reply, at most this long; returns all that have arrived."""
        self._socket.settimeout(seconds)
        try:
            self._answers.insert(0, self.receive())
        except TimeoutError:
            pass
        finally:
            self._socket.settimeout(ANSWER_S)
        replies, self._answers = self._answers, []
        return replies

    def ask(self, message: Fields) -> Fields:
        """Send a request, and return its reply; replies to other requests are skipped."""
        self.send(message)
        while True:
            answer = self.receive()
            if answer["msg"] == message["msg"] and answer.get("id") == message.get("id"):
                return answer

    def close(self) -> None:
        self._socket.close()
