#!/usr/bin/env python3
"""Measures the CPU time of a provider's HTTPS request, summed over all threads of the client's process.

    .venv/bin/python scripts/bench/https_requests.py [--requests 500]

The server runs in another process on this machine. The client trusts its certificate and certifi's roots.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import ssl
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import certifi

from connserver.providers.http import HttpService
from tests.support.providers.server import ProviderServer, Reply, Request


class Server(ProviderServer):
    def answer(self, request: Request) -> Reply:
        return Reply({"receipt": "x" * 2000}, headers={"Connection": request.path[1:]})


def cpu_ms(method: str, url: str, threads: int, count: int) -> float:
    service, form = HttpService("the server"), {"order": 1} if method == "POST" else None
    start = time.process_time()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda _: service.json(service.request(method, url, data=form)), range(count)))
    return (time.process_time() - start) / count * 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=500)
    count = parser.parse_args().requests
    with tempfile.TemporaryDirectory() as folder:
        server, roots = Server(), Path(folder, "roots")
        roots.write_bytes(Path(certifi.where()).read_bytes() + server.use_tls(Path(folder)).read_bytes())
        os.environ.update(REQUESTS_CA_BUNDLE=str(roots), no_proxy="localhost")
        multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
        print(f"CPU time per request, with {ssl.OPENSSL_VERSION}")
        for title, method, connection, threads, requests in (
            ("first request of a process", "GET", "close", 1, 1),
            ("POST, new connection", "POST", "close", 1, count),
            ("POST, kept connection", "POST", "keep-alive", 1, count),
            ("GET, kept connection", "GET", "keep-alive", 1, count),
            ("GET, 32 threads", "GET", "keep-alive", 32, count),
        ):
            print(f"{title:28}{cpu_ms(method, f'{server.url}/{connection}', threads, requests):7.2f} ms")


if __name__ == "__main__":
    main()
