"""When `deploy` warns that it overwrites somebody else's deployment."""

import shutil
import subprocess

import pytest

from connserver.admin.deploy.provenance import overwrite_warning, provenance_of


@pytest.mark.skipif(not shutil.which("git"), reason="needs Git")
def test_only_a_checkout_that_may_lack_the_deployed_changes_is_warned(tmp_path):
    def git(folder, *words):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *words], cwd=folder, check=True, capture_output=True)

    def warning(folder):
        return overwrite_warning(provenance_of(theirs), provenance_of(folder), folder)

    theirs, ours = tmp_path / "theirs", tmp_path / "ours"
    git(tmp_path, "init", "theirs")
    git(theirs, "commit", "--allow-empty", "-m", "one")
    git(tmp_path, "clone", "theirs", "ours")
    git(theirs, "commit", "--allow-empty", "-m", "two")
    assert "lacks its commit" in warning(ours)
    git(ours, "pull")
    assert not warning(ours)
    (theirs / "hotfix.py").touch()
    assert "uncommitted changes" in warning(ours)
    assert not warning(theirs)
