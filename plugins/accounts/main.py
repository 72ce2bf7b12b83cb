"""Checks the logins of the sample plugins in the Docker image. Clients connect with the option `keep`."""

from connserver import Plugin
from connserver.parts import Accounts

plugin = Plugin("accounts", version="1.0.0")
Accounts(plugin, "account")
