"""The `docs` command."""

from __future__ import annotations

import click

from connserver.cli.output import open_page
from connserver.devtools.docs.cache import cache_directory, cached_site
from connserver.devtools.docs.site import Site
from connserver.devtools.docs.sources import HOME_URL, find_sources


@click.command("docs")
def docs_command() -> None:
    """Open the documentation in a browser, and print its URL.

    The pages are rendered on first use into $XDG_CACHE_HOME/connserver/docs (by default under ~/.cache), and
    work offline. Without a graphical desktop, only the URL is printed. A browser that is a snap may not read
    hidden directories, so run `XDG_CACHE_HOME=~/manual cs-cluster docs` for it.

    \b
    Example:
      cs-cluster docs
    """
    site = Site(find_sources())
    directory = cached_site(cache_directory(), site.fingerprint(), site.render)
    open_page((directory / HOME_URL).as_uri())
