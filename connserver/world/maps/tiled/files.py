"""Reads one file of Tiled, in either format, into a validated record."""

from __future__ import annotations

from pathlib import Path
from typing import Final
from xml.parsers.expat import ExpatError

import msgspec

from connserver.util.text_file import decode_text
from connserver.world.maps.contents import MAX_FILE_BYTES, MapError
from connserver.world.maps.tiled.legacy_json import modernize
from connserver.world.maps.tiled.schema import Map, Template, Tileset
from connserver.world.maps.tiled.tmx import parse_xml, translate

RESAVE: Final = "open it in a current version of Tiled and save it again"
TILED_SUFFIXES: Final = (".tmx", ".tmj", ".json", ".xml")
FORMATS: Final = "use a Tiled map (.tmx, .tmj or .json) or a navigation mesh (.tres, .tscn or .obj)"


def read_file[Record: (Map, Tileset, Template)](path: Path, kind: type[Record]) -> Record:
    """Read a map, tileset or template. The format is recognized by content. Errors don't name the file."""
    name = kind.__name__.lower()
    try:
        if not path.is_file():
            raise MapError(
                f"there is no such file; keep the {name} inside the plugin's directory, because only that is "
                "copied to the workers, and give its path relative to "
                + ("the code: Path(__file__).with_name(...)" if kind is Map else "the map")
            )
        if (size := path.stat().st_size) > MAX_FILE_BYTES:
            raise MapError(
                f"it has {size} bytes, and at most {MAX_FILE_BYTES} are allowed; in Tiled's map properties, "
                "choose a compressed tile layer format"
            )
        text = decode_text(path.read_bytes()).lstrip()
        if text.startswith("<"):
            root = parse_xml(text)
            actual = root.tag
            document = translate(root)
        else:
            document = msgspec.json.decode(text, type=dict[str, object])
            modernize(document)
            actual = str(document.get("type", name))
            if kind is Map and actual == name and not document.keys() & {"orientation", "tilewidth"}:
                raise MapError(f"this {path.suffix} file has another format than Tiled's; {FORMATS}")
        if actual != name:
            advice = FORMATS if kind is Map else f"give the {name}'s file"
            raise MapError(f"it contains a {actual[:40]!r} instead of a {name}; {advice}")
        return msgspec.convert(document, kind, strict=False)
    except MapError:
        raise
    except OSError as error:
        raise MapError(f"it cannot be read ({error.strerror}); check its permissions") from None
    except (ValueError, LookupError, ExpatError, RecursionError) as error:
        if kind is Map and path.suffix.lower() not in TILED_SUFFIXES:
            raise MapError(f"the format {path.suffix or path.name} is not supported; {FORMATS}") from None
        raise MapError(f"it is not a valid Tiled {name} ({str(error)[:200]}); {RESAVE}") from None
