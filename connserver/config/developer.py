"""The configuration overrides of `cs-cluster dev`.

Test users need no credentials, so the gateways listen only on loopback and on an address that the developer
names. A game in development has neither a domain nor scheduled backups, and sends no alerts.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from connserver.config.schema import (
    AlertsConfig,
    AuthConfig,
    BackupConfig,
    ClusterConfig,
    Endpoint,
    HttpsConfig,
)
from connserver.util.addresses import is_wildcard

LOCAL: Final = "127.0.0.1"
DEBUG_SUSPICION_MS: Final = 3_000
"""With `debug`, a brief stall of the machine must not cause a failover, which would detach the debugger."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Developer:
    """The options of `cs-cluster dev` that affect the configuration.

    `host`: an additional listen address for the gateways, or "". `page`: where they serve the web client.
    `origins`: its origins. `lag_ms`: the simulated round trip. `debug`: workers may stop in a debugger.
    `console`: a free address, which the console gets if `allowed_origins` must name its playground.
    """

    host: str = ""
    page: Endpoint | None = None
    origins: tuple[str, ...] = ()
    lag_ms: int = 0
    debug: bool = False
    console: str = ""


def for_developer(config: ClusterConfig, developer: Developer) -> ClusterConfig:
    """The configuration with which `dev` runs the game."""
    config = _with_page(config, developer.page)
    auth, gateway = config.auth, config.gateway
    is_public = auth.provider == "anonymous" and auth.allow_anonymous
    nodes = tuple(
        replace(node, gateways=_gateways(node.gateways, developer.host, is_public=is_public))
        for node in config.nodes
    )
    if gateway.allowed_origins:
        listen = config.console.listen or developer.console
        config = replace(config, console=replace(config.console, listen=listen))
        origins = (*developer.origins, f"http://{listen}") if listen else developer.origins
        gateway = replace(gateway, allowed_origins=(*gateway.allowed_origins, *origins))
    if _lacks_key(auth):
        auth = replace(auth, provider="anonymous", secret_file=None)
    if developer.debug and config.replication.suspicion_ms < DEBUG_SUSPICION_MS:
        config = replace(config, replication=replace(config.replication, suspicion_ms=DEBUG_SUSPICION_MS))
    return replace(
        config,
        nodes=nodes,
        gateway=gateway,
        auth=replace(auth, allow_anonymous=True),
        https=HttpsConfig(),
        backup=BackupConfig(every_hours=0),
        alerts=AlertsConfig(),
        local=replace(
            config.local,
            open_login=True,
            dev_provider=config.auth.provider,
            lag_ms=developer.lag_ms,
            debug=developer.debug,
        ),
    )


def _with_page(config: ClusterConfig, page: Endpoint | None) -> ClusterConfig:
    """Have the gateways serve `files`, or else `web/`, at `page`. Without both, no port is needed."""
    folders = [each for each in (config.gateway.files, config.file.parent / "web") if each and each.is_dir()]
    if page is None or not folders:
        return config
    return replace(config, local=replace(config.local, page_listen=str(page), page_files=folders[0]))


def extra_page_endpoint(config: ClusterConfig) -> Endpoint | None:
    """The page's address, if the gateways must listen on it in addition to their own."""
    if not config.local.page_listen:
        return None
    page = Endpoint.parse(config.local.page_listen)
    gateway_ports = {gateway.port for node in config.nodes for gateway in node.gateways}
    return None if page.port in gateway_ports else page


def _gateways(configured: Iterable[Endpoint], host: str, *, is_public: bool) -> tuple[Endpoint, ...]:
    """Return the listen addresses for `dev`. `is_public`: the file already allows remote anonymous logins."""
    endpoints: dict[Endpoint, None] = {}
    for endpoint in configured:
        own = endpoint if endpoint.loopback or is_public else replace(endpoint, host=LOCAL)
        if not is_wildcard(host):
            endpoints[own] = None
        if host and not is_wildcard(own.host):
            endpoints[replace(endpoint, host=host)] = None
    return tuple(endpoints)


def _lacks_key(auth: AuthConfig) -> bool:
    """Whether the token key is missing on this machine, as a developer may not have the production key."""
    if auth.provider not in ("hmac", "jwt") or auth.jwks:
        return False
    return auth.secret_file is None or not auth.secret_file.exists()
