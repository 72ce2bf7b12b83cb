import pytest

from tests.support.webhook import SETTINGS, mock_webhook


@pytest.fixture
def webhook(tmp_path):
    with mock_webhook() as server:
        server.write_files(tmp_path)
        (tmp_path / "cluster.toml").write_text(SETTINGS)
        yield server
