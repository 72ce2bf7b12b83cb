"""A client for the console of a running cluster."""

from __future__ import annotations

import http.client
import json
from typing import Any
from urllib.parse import urlsplit

from tests.support.cluster import Cluster, wait_for


class Page:
    """Calls operations like the page in the browser."""

    def __init__(self, cluster: Cluster, *arguments: str) -> None:
        address = urlsplit(cluster.ask("console", *arguments)["address"])
        self.host, self.headers = address.netloc, {"Content-Type": "application/json"}
        self.headers["Origin"] = f"http://{self.host}"
        login = self.call("login", token=address.fragment.removeprefix("token="))
        self.headers["Authorization"] = f"Bearer {login['pass']}"

    def ask(self, name: str, /, **given: Any) -> tuple[int, Any]:
        connection = http.client.HTTPConnection(self.host, timeout=90)
        connection.request("POST", f"/api/{name}", json.dumps(given), self.headers)
        response = connection.getresponse()
        answer = json.loads(response.read())
        connection.close()
        return response.status, answer

    def call(self, name: str, /, **given: Any) -> Any:
        status, answer = self.ask(name, **given)
        assert status == 200, answer
        return answer["result"]

    def finished(self, job: int) -> Any:
        """The job, once it has ended."""

        def look() -> Any:
            row = next(row for row in self.call("live")["jobs"] if row["id"] == job)
            return row if row["state"] != "running" else None

        return wait_for(f"the end of job {job}", look, 60)
