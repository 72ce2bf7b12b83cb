"""The server's part of `deploy --from`."""

from __future__ import annotations

from functools import partial

import msgspec
from msgspec.structs import replace

from connserver.admin.deploy.backup_source import RestoreRequest
from connserver.admin.deploy.layout import BACKUP, RESTORE_ORDER, RESTORE_REQUEST, SETTINGS
from connserver.admin.deploy.server.commands import IndentedProgress
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.host.service import ACCOUNT, ensure_account, give_state, prepare_account
from connserver.admin.restore.journal import CLOSED, Order, read_journal
from connserver.admin.restore.new_game import has_game_data, load_new_game
from connserver.admin.restore.planning import plan_restore
from connserver.admin.restore.preview import plan_text
from connserver.admin.restore.source import copy_backup, fetch
from connserver.config import ClusterConfig, load_cluster
from connserver.config.load import load_for_other_host
from connserver.config.rehearsals import Purpose
from connserver.errors import ClusterError
from connserver.util.files import replace_file


def receive_backup(game: GameDirectory) -> RestoreRequest | None:
    """Download the backup, unless it was uploaded. The result has `fetched`."""
    if not (file := game.upload / RESTORE_REQUEST).exists():
        return None
    request = msgspec.json.decode(file.read_bytes(), type=RestoreRequest)
    if request.fetched is not None:
        return request
    print(f"Downloading the backup from {request.selection.source}")
    with game.with_own_files():
        config = load_for_other_host(game.staged / SETTINGS)
        fetched = fetch(request.selection, config, game.upload / BACKUP, IndentedProgress())
    return replace(request, fetched=fetched)


def plan_backup(game: GameDirectory, request: RestoreRequest) -> None:
    """Stage the backup and print the plan, unless a deployment that failed afterwards has loaded it."""
    assert request.fetched is not None
    config = load_cluster(game.staged / SETTINGS)
    # The plan writes into the state directory, which would otherwise belong to root.
    account = ensure_account(ACCOUNT)
    give_state(config.local.state_dir / config.cluster.name, account.uid, account.gid)
    if has_game_data(config):
        _require_restored(config, request)
        print("An earlier attempt has restored the backup")
        return
    print("Reading the backup")
    source = partial(copy_backup, game.upload / BACKUP, request.fetched)
    plan = plan_restore(config, source, IndentedProgress(), request.leave_out, str(request.selection))
    if plan.order.purpose is Purpose.UNDECIDED:
        raise ClusterError(
            "the server's local.toml overrides the game's domain, so this could be a rehearsal or a "
            'recovery; write runs_as = "copy" or "production" into it'
        )
    (game.upload / BACKUP).unlink()
    replace_file(game.upload / RESTORE_ORDER, msgspec.json.encode(plan.order).decode())
    print(plan_text(plan.preview))


def _require_restored(config: ClusterConfig, request: RestoreRequest) -> None:
    last = read_journal(config, CLOSED)
    if last is not None and last.is_committed:
        order = last.order
        is_same_command = order.new_from == str(request.selection) and order.leave_out == request.leave_out
        # Scheduled backups can have grown meanwhile, but a file must still be the same one.
        is_scheduled = order.source is not None and bool(order.source.cluster_id)
        if is_same_command and (is_scheduled or order.source == request.fetched):
            return
    raise ClusterError(
        f"the server already has game data of {config.cluster.name}; deploy without --from, and replace that "
        "data with `cs-cluster restore USER@HOST --from BACKUP`"
    )


def load_backup(game: GameDirectory) -> None:
    """Carry out the plan of `plan_backup`, if there is one."""
    if not (file := game.upload / RESTORE_ORDER).exists():
        return
    print("Restoring the backup")
    config = load_cluster(game.path / SETTINGS)
    prepare_account(config, ACCOUNT)
    load_new_game(config, msgspec.json.decode(file.read_bytes(), type=Order), IndentedProgress())
