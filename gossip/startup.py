"""The initial state of a gossip process, read from its configuration and its folder."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import ceil

from msgspec import Struct, field

from connserver import telemetry
from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.release import release
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster, settings_of
from connserver.config.active_settings import NodeSettings, store_settings, stored_settings
from connserver.config.schema import ReplicationConfig
from connserver.config.shared import read_at_start, shared_text, with_shared
from connserver.errors import ConfigError
from connserver.limits import SMALL_CLUSTER_NODES
from connserver.protocol.ids import PARTITIONS
from connserver.storage.replacement import fails_over, stored_proposal, stored_replacement
from connserver.system import usable_cores
from gossip.archive_choice import StartupArchive
from gossip.membership.membership import MembershipTiming
from gossip.peers.admission import NodeIdentity
from gossip.peers.handshake import process_id
from gossip.placement.node_folder import DamagedFile, NodeFolder
from gossip.placement.placement import Placement
from gossip.settings.tracker import StartupSettings
from gossip.workers import crash_notes

NODES_PER_CORE = 2
"""How many nodes can share a CPU core and keep the default timing under load."""

log = telemetry.get_logger(__name__)


class StartupState(Struct, frozen=True, kw_only=True):
    """The initial state of a gossip process.

    `boot` is the random instance id by which workers recognise this process. `wall_ms()` returns the system
    time. `clock()` is the machine's monotonic clock, which also advances within an event. `crashes` are the
    unreported crashes of workers, and `level` is the active feature level.
    """

    identity: NodeIdentity
    incarnation: int
    boot: int
    placement: Placement | None
    placement_damaged: bool
    wall_ms: Callable[[], int]
    clock: Callable[[], float]
    timing: MembershipTiming = field(default_factory=MembershipTiming)
    crashes: Sequence[WorkerCrash] = ()
    level: int = OLDEST
    settings: StartupSettings = field(default_factory=StartupSettings)
    archive: StartupArchive = field(default_factory=StartupArchive)


def read_startup_state(
    config: ClusterConfig, node: str, folder: NodeFolder, timing: MembershipTiming
) -> StartupState:
    """Read the initial state and store the next incarnation. Raises ClusterError if the folder is
    unusable."""
    damaged = False
    try:
        placement = folder.placement()
    except DamagedFile as error:
        placement, damaged = None, True
        log.error("placement.damaged", folder=str(folder.path), reason=str(error))
    boot = secrets.randbits(63)
    return StartupState(
        identity=identity_of(config, node, boot),
        incarnation=folder.next_incarnation(),
        boot=boot,
        level=folder.starting_level(),
        placement=placement,
        placement_damaged=damaged,
        wall_ms=lambda: round(time.time() * 1000),
        clock=time.monotonic,
        timing=timing,
        archive=StartupArchive(
            stored_replacement(config),
            stored_proposal(config),
            fails_over(config),
            has_history=config.storage.history_days > 0,
        ),
        crashes=crash_notes.unreported_crashes(Locations(config).pages_dir(node), PARTITIONS),
        settings=StartupSettings(
            stored=_stored_settings(config, node, folder),
            running=shared_text(config),
            uses=lambda text: read_at_start(with_shared(config, text)) == read_at_start(config),
            is_fixed=config.local.open_login,
        ),
    )


def _stored_settings(config: ClusterConfig, node: str, folder: NodeFolder) -> NodeSettings:
    """Read the node's settings, and record it if cluster.toml has caught up with the active ones.

    A file that was deployed without a restart would otherwise count as stale when an edit reverts a value.
    """
    stored = stored_settings(folder.path)
    active = stored.in_force.text
    if active and stored.file and stored.file != active:
        with suppress(ConfigError, OSError):
            flags = Overrides(node=node, state_dir=config.local.state_dir)
            if shared_text(load_cluster(config.file, flags=flags)) == active:
                stored = replace(stored, file=active, base=active, is_edited=False)
                store_settings(folder.path, stored)
    return stored


def replication_of(config: ClusterConfig) -> ReplicationConfig:
    """The `[replication]` settings, with slower default timing if a large cluster crowds one machine.

    Its processes wait for a core longer than the default `suspicion_ms`, and each false failover adds load
    that causes more of them. A crash is still detected at once, by its refused connections.
    """
    given, default, nodes = config.replication, ReplicationConfig(), len(config.host_nodes)
    is_default = (given.heartbeat_ms, given.suspicion_ms) == (default.heartbeat_ms, default.suspicion_ms)
    if nodes <= SMALL_CLUSTER_NODES or not is_default:
        return given
    factor = ceil(nodes / (NODES_PER_CORE * usable_cores()))
    return replace(given, heartbeat_ms=given.heartbeat_ms * factor, suspicion_ms=given.suspicion_ms * factor)


def identity_of(config: ClusterConfig, node: str, boot: int) -> NodeIdentity:
    """The identity of a node, by which the others accept it. `boot`: a random number for this process."""
    own, sections = config.node(node), config.section_digests
    replication = replication_of(config)
    return NodeIdentity(
        cluster=config.cluster.name,
        node=node,
        names=tuple(each.name for each in config.nodes),
        groups=config.cluster.partition_groups,
        digest=config.digest,
        sections=sections,
        settings=settings_of(sections),
        heartbeat_ms=replication.beat_ms,
        suspicion_ms=replication.suspicion_ms,
        version=release(),
        process=process_id(own.host, own.gossip_port, boot),
    )
