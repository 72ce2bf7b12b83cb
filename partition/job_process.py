"""The program of a job process: imports one version of a plugin, and runs one job at a time.

Messages travel over standard input and output. Standard error is the worker's log.
"""

from __future__ import annotations

import os
import sys
import threading
import traceback
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from connserver import system, telemetry
from connserver.errors import PluginLoadError
from connserver.limits import TRACEBACK_CHARS
from connserver.plugin.providers import ProviderSettings, use_provider_settings
from connserver.plugin.results import Result
from connserver.plugin.secrets import SecretUnavailable, use_secrets
from connserver.runtime.breakpoints import ignore_breakpoints
from connserver.runtime.process import run_and_exit
from connserver.telemetry.lines import scrub
from partition.features.background.job_attempts import run_attempt, without_message
from partition.features.background.job_processes import messages
from partition.kernel.handlers.incidents import MESSAGE_CHARS
from partition.kernel.handlers.log_attribution import LogAttribution, log_as
from partition.kernel.handlers.methods import BackgroundFunction
from partition.loading.assembly import background_function
from partition.loading.loader import load_plugin

NEAR_TIMEOUT_SHARE: Final = 0.8


class _Worker:
    """The connection to the worker. It takes over the pipes, so that no plugin reads or prints there."""

    def __init__(self) -> None:
        self._incoming = messages.receive(os.fdopen(os.dup(0), "rb"))
        self._outgoing = os.fdopen(os.dup(1), "wb")
        os.dup2(system.open_descriptor(os.devnull, os.O_RDONLY), 0)
        os.dup2(2, 1)
        # A forked child would keep the pipe open, which hides a crash of this process from the worker.
        system.after_fork(lambda: os.dup2(0, self._outgoing.fileno(), inheritable=False))
        self.settings = SimpleQueue[messages.Settings]()
        self.runs = SimpleQueue[messages.Run]()
        self._secrets = SimpleQueue[messages.Secret]()
        self._secret_lock = threading.Lock()
        threading.Thread(target=run_and_exit, args=[self._listen], daemon=True).start()

    def _listen(self) -> int:
        """Return when the worker has exited, which covers systems without `die_with_parent`."""
        for message in self._incoming:
            match message:
                case messages.Settings():
                    self.settings.put(message)
                case messages.Run():
                    self.runs.put(message)
                case messages.Secret():
                    self._secrets.put(message)
        return 0

    def send(self, message: messages.JobMessage) -> None:
        messages.send(self._outgoing, message)

    def send_stack(self, thread: int) -> None:
        frames = traceback.format_stack(sys._current_frames()[thread])
        self.send(messages.NearTimeout(_incident_text(["Shortly before its timeout, it was at:\n", *frames])))

    def read_secret(self, name: str) -> str:
        with self._secret_lock:  # two threads of a function must not get each other's answers
            self.send(messages.GetSecret(name))
            answer = self._secrets.get()
        if answer.problem:
            raise SecretUnavailable(answer.problem)
        return answer.value


@cache
def _load(folder: str) -> dict[str, BackgroundFunction]:
    plugin = load_plugin(Path(folder))
    return {declared.name: background_function(declared, plugin) for declared in plugin.backgrounds}


def _incident_text(parts: list[str]) -> str:
    """Join the parts of a traceback. Secrets are redacted before a cut could make them unrecognizable."""
    text = "".join(scrub(part[:TRACEBACK_CHARS])[:MESSAGE_CHARS] for part in parts)
    return text.encode(errors="backslashreplace").decode()


def _run(job: messages.Run, worker: _Worker) -> messages.Finished:
    try:
        function = _load(job.folder)[job.function]
    except PluginLoadError as error:
        failed = Result(error="plugin_error", reason=f"{job.function} failed")
        text = _incident_text([f"{job.function} could not be imported in its process\n", str(error)])
        return messages.Finished(failed.to_message(), text, is_reusable=False)
    incident, is_reusable = "", True

    def on_incident(what: str, failure: BaseException) -> str:
        nonlocal incident, is_reusable
        if isinstance(failure, MemoryError):
            system.remove_memory_limit()  # the traceback needs memory too
            is_reusable = False
            failure.add_note("A job process can use as much memory as `worker_memory_mb` in `[limits]`.")
        lines = traceback.format_exception(without_message(failure) if job.is_login else failure)
        incident = _incident_text([f"{what}\n", *lines])
        return ""

    use_secrets(worker.read_secret)
    worker.send(messages.Started())
    delay_s = NEAR_TIMEOUT_SHARE * function.process_timeout_s
    timer = threading.Timer(delay_s, worker.send_stack, [threading.get_ident()])
    timer.start()
    with log_as(function.plugin, function.version):
        result = Result.of(*run_attempt(function, job.arguments, on_incident))
    timer.cancel()
    timer.join()  # otherwise its message could be attributed to the next job
    sys.stdout.flush()
    sys.stderr.flush()
    return messages.Finished(result.to_message(), incident, is_reusable)


def main() -> int:
    """Run jobs until the worker kills this process, or exits."""
    system.die_with_parent()
    system.lower_priority()
    system.set_process_name("job")
    system.enable_crash_tracebacks()
    worker = _Worker()
    settings = worker.settings.get()
    system.set_memory_limit(settings.memory_bytes)
    telemetry.configure(
        node=settings.node, name=settings.worker, format=settings.log_format, level=settings.log_level
    )
    telemetry.attribute(LogAttribution(lambda: None))
    ignore_breakpoints()
    use_provider_settings(ProviderSettings(is_dev=settings.is_dev, is_isolated=settings.is_isolated))
    with system.first_oom_victim():
        while True:
            worker.send(_run(worker.runs.get(), worker))


if __name__ == "__main__":
    run_and_exit(main)
