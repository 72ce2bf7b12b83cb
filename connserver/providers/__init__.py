"""Connects the parts to external services, with one module for each. Needs the extra `providers`.

Import a provider from its module, so that a worker loads only the libraries that its game uses.
"""

from importlib.util import find_spec

from connserver.util.extras import require_extra

require_extra(
    "providers",
    "sign-in, mail and store providers",
    ("certifi", "jwt", "appstoreserverlibrary", "email_validator", "google.auth"),
    find_spec,  # which does not import them
)
