"""A configuration for the tests that use a database without a running cluster."""

from dataclasses import replace
from pathlib import Path

from connserver.config import ClusterConfig, Overrides, StorageConfig, load_cluster


def configured(folder: Path, text: str = "", **storage) -> ClusterConfig:
    nodes = '[[nodes]]\nname = "n1"\ngateways = ["127.0.0.1:9000"]\n'
    (folder / "cluster.toml").write_text(f'[cluster]\nname = "demo"\n{nodes}{text}')
    config = load_cluster(folder / "cluster.toml", flags=Overrides(state_dir=folder))
    return replace(config, storage=StorageConfig(**{"history_days": 30} | storage))
