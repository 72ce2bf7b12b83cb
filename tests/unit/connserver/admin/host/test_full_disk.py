"""What `storage free` does with the databases that a failover has replaced."""

import pytest

from connserver.admin.host import full_disk
from connserver.config import Locations, Overrides, load_cluster
from connserver.errors import ClusterError
from connserver.storage.embedded import DATA_FOLDER
from connserver.storage.generations import mark_handed_over, mark_settled, set_aside, storage_in
from connserver.storage.lock import StateLock


def test_replaced_databases_go_before_backups_and_one_with_needed_history_last(tmp_path, monkeypatch):
    file = tmp_path / "cluster.toml"
    file.write_text('[cluster]\nname = "demo"\n[[nodes]]\nname = "n1"\ngateways = ["127.0.0.1:9000"]\n')
    config = load_cluster(file, flags=Overrides(state_dir=tmp_path))
    storage = Locations(config).storage_dir
    Locations(config).backup_dir.mkdir(parents=True, exist_ok=True)

    def replace_database():
        (storage / DATA_FOLDER).mkdir(parents=True)
        return set_aside(storage, "demo")

    needed = replace_database()
    settled = replace_database()
    mark_settled(settled)
    mark_handed_over(replace_database())
    monkeypatch.setattr(full_disk, "lacks_room", lambda folder: True)
    monkeypatch.setattr(full_disk, "_older_backups", lambda config: [file])
    remedies = full_disk.remedies(config)

    assert "with change history" not in next(remedies).description
    given_up = next(remedies)
    assert "with change history" in given_up.description
    given_up.delete()
    assert not settled.exists()
    last = next(remedies)
    assert "with change history" in last.description
    with StateLock(storage_in(needed, "demo")), pytest.raises(ClusterError, match="is in use"):
        last.delete()
    assert next(remedies).description.startswith("the backup")
