"""`cs-cluster plugin build`: compiles a plugin in C++ to the library that workers load."""

from __future__ import annotations

from pathlib import Path

import click

from connserver.cli.output import echo, json_option, print_json
from connserver.errors import ClusterError
from connserver.native.build import build_plugin, host_library, sources_of


@click.command("build")
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("words", nargs=-1)
@json_option
def build_command(folder: Path, words: tuple[str, ...], as_json: bool) -> None:
    """Compile the C++ plugin in FOLDER.

    Compiles *.cpp, *.cc and *.cxx in FOLDER and FOLDER/src into the library named in plugin.toml, then loads
    the library once to verify it. The compiler is $CXX, or else g++ or clang++. WORDS after -- are passed to
    the compiler, for example libraries and macro definitions.

    \b
    Examples:
      cs-cluster plugin build plugins/world_native
      cs-cluster plugin build mygame -- -DNDEBUG -lz
    """
    from partition.callbacks.loader import load_manifest
    from partition.callbacks.manifest import read_manifest

    manifest = read_manifest(folder, built=False)
    if manifest.language != "c++":
        raise ClusterError(f"{folder} is a plugin in {manifest.language}, which needs no build")
    library, output = build_plugin(manifest.folder, manifest.entry, words)
    host = host_library()
    plugin = load_manifest(manifest)
    if as_json:
        print_json(
            {
                "name": plugin.name,
                "version": plugin.version,
                "library": str(library),
                "host": str(host),
                "sources": [str(path) for path in sources_of(manifest.folder)],
                "methods": sorted(method.name for method in plugin.methods),
                "said": output,
            }
        )
        return
    if output:
        echo(output, err=True)
    echo(f"{library}: {plugin.name} {plugin.version}, {len(plugin.methods)} methods")
