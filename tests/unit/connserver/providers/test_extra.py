"""The extra `providers`: what a game sees without it, and what it costs."""

import importlib
import pkgutil
import subprocess
import sys

import pytest

from connserver import providers
from connserver.errors import PluginLoadError


@pytest.mark.parametrize("module", [module.name for module in pkgutil.iter_modules(providers.__path__)])
def test_a_missing_extra_is_explained(monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    monkeypatch.setattr("connserver.util.extras._missing", {})
    monkeypatch.setitem(sys.modules, "certifi", None)
    monkeypatch.delitem(sys.modules, "connserver.providers")
    monkeypatch.delitem(sys.modules, f"connserver.providers.{module}", raising=False)
    with pytest.raises(PluginLoadError, match=r"connserver\[providers\].*no module certifi.* run: "):
        importlib.import_module(f"connserver.providers.{module}")


@pytest.mark.slow
def test_only_providers_import_their_libraries() -> None:
    code = """
import sys
from connserver.parts import *
from connserver.testing import *
assert "connserver.providers" not in sys.modules
import connserver.auth.jwks, connserver.providers.http
libraries = {"aiohttp", "requests", "appstoreserverlibrary", "email_validator", "google.auth", "openskill"}
assert not libraries & {*sys.modules}
"""
    subprocess.run([sys.executable, "-c", code], check=True)
