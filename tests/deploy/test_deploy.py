"""The files in deploy/ agree with each other and with the source. `scripts/trials/try-image` also builds
the image.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from connserver.admin.host.down import SHUTDOWN_TIMEOUT_S
from connserver.config import ClusterConfig, load_cluster
from tests.deploy.dockerfile import DOCKERFILE, ROOT, is_ignored, stages

COMPOSE = ROOT / "deploy" / "docker" / "compose.yaml"
KUBERNETES = ROOT / "deploy" / "kubernetes"
IMAGE = stages(DOCKERFILE.read_text())[-1]
EXPOSED = {int(port) for port in IMAGE.last("EXPOSE").words}


def checked(folder: Path, text: str, *, node: str = "") -> ClusterConfig:
    """A cluster.toml as in the container: beside the plugins, with the variables and secrets that it gets."""
    (folder / "plugins").symlink_to(ROOT / "plugins")
    (folder / "cluster.toml").write_text(text)
    secret = folder / "secret"
    secret.write_text("0123456789abcdef" * 4)
    secret.chmod(0o600)
    (folder / "dsn").write_text("host=postgres user=connserver dbname=connserver password=secret")
    files = {"CS_CLUSTER_SECRET_FILE": secret, "CS_AUTH_SECRET_FILE": secret, "CS_DSN_FILE": folder / "dsn"}
    files["CS_STATE_DIR"] = folder / "state"  # outside the image, its directory may hold a real cluster
    environ = {**IMAGE.environment, "CS_NODE": node, **{name: str(path) for name, path in files.items()}}
    config = load_cluster(folder / "cluster.toml", environ=environ)
    assert not config.rooms.open, "strangers could speak in the rooms of plugins"
    assert not config.auth.allow_anonymous, "strangers could log in by name"
    assert config.backup.every_hours and config.backup.directory is None, "backups go to the state's volume"
    return config


def seconds(text: str) -> int:
    return int(text.removesuffix("s"))


def test_the_dockerfile_refers_to_existing_files() -> None:
    names: set[str] = set()
    for stage in stages(DOCKERFILE.read_text()):
        assert stage.base in names or ":" in stage.base, "an image has a version"
        for step in stage.steps:
            if step.word == "COPY" and step.words[0].startswith("--from="):
                assert step.words[0].removeprefix("--from=") in names
            elif step.word == "COPY":
                assert (ROOT / step.words[0]).exists(), step.text
        names.add(stage.name)


def test_the_build_context_has_the_package_sources_and_no_secrets() -> None:
    wheel = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = [*wheel["only-include"], *wheel["force-include"], "docs/tutorial.md"]
    assert [file for file in needed if is_ignored(file)] == []
    assert all(map(is_ignored, [".venv/bin/python", "games/cluster.secret", "deploy/docker/secrets/dsn"]))


def test_the_image_alone_runs_one_node(tmp_path: Path) -> None:
    (source,) = (
        step.words[0]
        for step in IMAGE.steps
        if step.word == "COPY" and step.words[-1] == IMAGE.environment["CS_CLUSTER"]
    )
    config = checked(tmp_path, (ROOT / source).read_text())
    (node,) = config.nodes
    metrics = int(IMAGE.environment["CS_METRICS_LISTEN"].rpartition(":")[2])
    assert {node.gateways[0].port, metrics} == EXPOSED
    assert f":{metrics}/healthz" in IMAGE.last("HEALTHCHECK").text


def test_compose_runs_the_nodes_of_its_configuration(tmp_path: Path) -> None:
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    config = checked(tmp_path, COMPOSE.with_name("cluster.toml").read_text(), node="n2")
    assert set(services) == {node.host for node in config.nodes} | {"postgres"}
    for node in config.nodes:
        service = services[node.host]
        assert service["environment"]["CS_NODE"] == node.name
        assert service["ports"][0].split(":")[1] == str(node.gateways[0].port)
        assert seconds(service["stop_grace_period"]) > SHUTDOWN_TIMEOUT_S


def test_compose_builds_the_image_once_and_never_pulls_it() -> None:
    nodes = [
        each for name, each in yaml.safe_load(COMPOSE.read_text())["services"].items() if name != "postgres"
    ]
    assert sum("build" in node for node in nodes) == 1
    assert {(node["image"], node["pull_policy"]) for node in nodes} == {("connserver", "never")}


def test_the_descriptions_for_registries_have_no_relative_links() -> None:
    texts = [tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["readme"]["text"]]
    texts += [(ROOT / "clients" / name / "README.md").read_text() for name in ("python", "javascript")]
    assert re.findall(r"\]\((?!https?:|#).*?\)", "".join(texts)) == []


@pytest.fixture(scope="module")
def manifests() -> dict[str, Any]:
    """The objects of Kubernetes by kind and name."""
    objects = [
        manifest
        for path in sorted(KUBERNETES.glob("*.yaml"))
        for manifest in yaml.safe_load_all(path.read_text())
    ]
    assert {manifest["metadata"]["namespace"] for manifest in objects} == {"connserver"}
    return {f"{manifest['kind']} {manifest['metadata']['name']}": manifest for manifest in objects}


def ports(workload: Any) -> set[int]:
    """The ports of its container, of which the probes use some."""
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    by_name = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert container["readinessProbe"]["httpGet"]["port"] in by_name
    return set(by_name.values())


def test_kubernetes_runs_the_nodes_of_its_configuration(tmp_path: Path, manifests: dict[str, Any]) -> None:
    nodes = manifests["StatefulSet connserver"]
    text = manifests["ConfigMap connserver"]["data"]["cluster.toml"]
    config = checked(tmp_path, text, node="connserver-1")
    service = nodes["spec"]["serviceName"]
    assert [(node.name, node.host) for node in config.nodes] == [
        (f"connserver-{number}", f"connserver-{number}.{service}.connserver.svc.cluster.local")
        for number in range(nodes["spec"]["replicas"])
    ]
    (gossip_port,) = {node.gossip_port for node in config.nodes}
    assert ports(nodes) == EXPOSED | {gossip_port}
    assert manifests[f"Service {service}"]["spec"]["ports"][0]["port"] == gossip_port
    assert nodes["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] > SHUTDOWN_TIMEOUT_S


def test_clients_can_reach_every_kubernetes_gateway(manifests: dict[str, Any]) -> None:
    service = manifests["Service connserver"]["spec"]
    for workload in (manifests["StatefulSet connserver"], manifests["Deployment gateways"]):
        assert service["selector"].items() <= workload["spec"]["template"]["metadata"]["labels"].items()
        assert service["ports"][0]["port"] in ports(workload)


def test_kubernetes_runs_the_version_that_the_guide_pushes(manifests: dict[str, Any]) -> None:
    (pushed,) = re.findall(r"docker push (\S+/\S+:\S+)", (ROOT / "docs/servers.md").read_text())
    for name in ("StatefulSet connserver", "Deployment gateways"):
        assert manifests[name]["spec"]["template"]["spec"]["containers"][0]["image"] == pushed
