"""Answers GET and HEAD requests for the files of a directory. The methods block, so gateways use threads.

Browsers revalidate every file, and get 304 unless its hash has changed. There is no `Last-Modified`, because
builds can give different files the same time.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from http import HTTPStatus
from pathlib import Path, PurePath
from typing import Final
from urllib.parse import quote

from connserver.config import ClusterConfig
from connserver.config.file_headers import parse_header_rule
from connserver.limits import PAGE_BYTES
from connserver.runtime.web_files import SCRIPT
from connserver.runtime.web_files.content import Body, MemoryContent
from connserver.runtime.web_files.lookup import INDEX, WELL_KNOWN, requested_path, resolve
from connserver.runtime.web_files.media_types import ENCODINGS, is_compressed, media_type, split_encoding
from connserver.runtime.web_files.negotiation import accepts, failed_precondition, requested_range, wants_page
from connserver.runtime.web_files.private import PrivateFiles
from connserver.runtime.web_files.published import PublishedFiles
from connserver.runtime.web_files.variants import Variant, Variants

LIBRARY: Final = PurePath(".connserver/connserver.min.js")
"""Where every site has the JavaScript client. It cannot collide with a file, because it is hidden."""
LIBRARY_FILE: Final = Path(__file__).resolve().parents[2] / "client" / LIBRARY.name
EMPTY: Final = Body.whole(MemoryContent(b""))
URL_CHARACTERS: Final = "%!$&'()*+,;=:@/?"
"""Not escaped again in a redirect."""
CONTENT_HEADERS: Final = frozenset(
    {"content-type", "content-disposition", "content-language", "expires", "surrogate-control"}
)
"""They describe a file or let it be cached, like `*cache-control`, so they would be wrong on an error."""


@dataclass(frozen=True, slots=True)
class FileRequest:
    """A GET or HEAD request. The names in `headers` are lowercase. `may_wait`: see `Variants`."""

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    may_wait: bool = True


@dataclass(frozen=True, slots=True)
class FileResponse:
    """A response without `Content-Length`. For HEAD, `body` is what GET would send."""

    status: HTTPStatus
    headers: Mapping[str, str]
    body: Body = EMPTY


class Site:
    """Serves `directory` with the `[gateway]` settings of `config`, and appends `script` to HTML pages.

    A version that was published to the cluster takes precedence over `directory`. Methods that answer a
    request raise OSError if a file cannot be read.
    """

    def __init__(self, directory: Path, config: ClusterConfig, script: bytes = SCRIPT) -> None:
        self._directory = directory
        self._published = None if config.local.open_login else PublishedFiles(config)
        self.fallback_page = config.gateway.fallback_page
        self.private = PrivateFiles(config)
        self._header_rules = [parse_header_rule(rule) for rule in config.gateway.file_headers]
        self._script = script
        self._variants = Variants()

    @property
    def directory(self) -> Path:
        """The directory that is served now."""
        if self._published and os.path.isdir(published := self._published.directory):  # noqa: PTH112 - never raises
            return published
        return self._directory

    def answer(self, request: FileRequest) -> FileResponse | None:
        """The response with the requested file, or a redirect to its directory. None if there is no file."""
        if request.target.partition("?")[0] == f"/{LIBRARY}":
            return self._answer_with(LIBRARY, request)
        relative = requested_path(request.target)
        if relative is None:
            return None
        response = self._answer_with(relative, request)
        is_directory = response is None and self.locate(relative / INDEX) is not None
        if is_directory and not _has_slash(request.target):
            return self._with_error_headers(_redirect(request.target), relative)
        return response

    def answer_deep_link(self, request: FileRequest) -> FileResponse | None:
        """The fallback page, for a request that neither a file nor a plugin answers. None means 404."""
        relative = requested_path(request.target)
        if not self.fallback_page or relative is None or relative.parts[0] == WELL_KNOWN:
            return None
        if not wants_page(relative, request.headers):
            return None
        return self._answer_with(PurePath(self.fallback_page), request)

    def error_headers(self, target: str) -> dict[str, str]:
        """The configured headers for a response without the requested file, such as a 404."""
        return self._error_headers(requested_path(target) or PurePath())

    def locate(self, relative: PurePath) -> Path | None:
        """The real path of a file; None if it does not exist or must not be served."""
        if relative == LIBRARY:
            return LIBRARY_FILE
        root = Path(os.path.realpath(self.directory))  # a deployment can point this link at a new build
        path = resolve(root, relative)
        return None if path is None or self.private.classify_file(root, path) else path

    def _answer_with(self, relative: PurePath, request: FileRequest) -> FileResponse | None:
        source = self._source(relative, request)
        if source is None:
            return None
        kind = media_type(split_encoding(relative)[0])
        variant = self._negotiate(relative, source, kind, request)
        if variant is None:
            return self._with_error_headers(_not_acceptable(source.encoding), relative)
        headers = {
            "content-type": kind,
            "cache-control": "no-cache",
            "x-content-type-options": "nosniff",
            **self._configured_headers(relative),
            "etag": variant.etag,
            "vary": "accept-encoding",
            "accept-ranges": "bytes",
        }
        response = _respond(variant, headers, request)
        is_error = response.status >= HTTPStatus.BAD_REQUEST
        return self._with_error_headers(response, relative) if is_error else response

    def _source(self, relative: PurePath, request: FileRequest) -> Variant | None:
        """The stored file. A build can omit `game.wasm` if it has `game.wasm.br` or `game.wasm.gz`."""
        compressed = [sibling for sibling, _ in _siblings(relative) if split_encoding(sibling)[1]]
        for candidate in (relative, *compressed):
            if path := self.locate(candidate):
                return self._variants.stored(path, split_encoding(candidate)[1], may_wait=request.may_wait)
        return None

    def _negotiate(
        self, relative: PurePath, source: Variant, kind: str, request: FileRequest
    ) -> Variant | None:
        """The best representation that the client can decode; None if there is none."""
        headers, may_wait = request.headers, request.may_wait
        suffix = self._script if kind.startswith("text/html") else b""
        is_usable = (
            not source.encoding or accepts(headers, source.encoding) or "accept-encoding" not in headers
        )
        if source.encoding and is_usable and not suffix:
            return source
        needs_conversion = bool(source.encoding or suffix)
        # Media players compute their ranges from the uncompressed file.
        may_compress = "range" not in headers
        if may_compress and not needs_conversion:
            precompressed = self._sibling(relative, source, request)
            if precompressed:
                return precompressed
        if may_compress and accepts(headers, "gzip") and not is_compressed(kind):
            packed = self._variants.converted(source, suffix, "gzip", may_wait=may_wait)
            if packed:
                return packed
        if needs_conversion:
            plain = self._variants.converted(source, suffix, "", may_wait=may_wait)
            if plain:
                return plain
        return source if is_usable else None

    def _sibling(self, relative: PurePath, source: Variant, request: FileRequest) -> Variant | None:
        """A precompressed copy that the client accepts. One that an earlier build left behind is ignored."""
        for sibling, encoding in _siblings(relative):
            if accepts(request.headers, encoding) and (path := self.locate(sibling)):
                variant = self._variants.stored(path, encoding, may_wait=request.may_wait)
                if self._variants.decoded_digest(variant, may_wait=request.may_wait) == source.digest:
                    return variant
        return None

    def _configured_headers(self, relative: PurePath) -> dict[str, str]:
        path = f"/{relative.as_posix()}"
        return {rule.name: rule.value for rule in self._header_rules if fnmatchcase(path, rule.pattern)}

    def _error_headers(self, relative: PurePath) -> dict[str, str]:
        return {
            name: value
            for name, value in self._configured_headers(relative).items()
            if name not in CONTENT_HEADERS and not name.endswith("cache-control")
        }

    def _with_error_headers(self, response: FileResponse, relative: PurePath) -> FileResponse:
        return replace(response, headers={**self._error_headers(relative), **response.headers})


def _siblings(relative: PurePath) -> list[tuple[PurePath, str]]:
    return [(relative.with_name(relative.name + suffix), encoding) for suffix, encoding in ENCODINGS.items()]


def _respond(variant: Variant, headers: dict[str, str], request: FileRequest) -> FileResponse:
    """Apply the request's preconditions and range."""
    status = failed_precondition(request.headers, variant.etag)
    if status is not None:
        return FileResponse(status, headers if status is HTTPStatus.NOT_MODIFIED else {})
    if variant.encoding:
        headers["content-encoding"] = variant.encoding
    size = variant.content.size
    offsets = requested_range(request.headers, variant.etag, size) if request.method == "GET" else None
    if offsets is None:
        return FileResponse(HTTPStatus.OK, headers, Body.whole(variant.content))
    if not offsets:
        return FileResponse(HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE, {"content-range": f"bytes */{size}"})
    headers["content-range"] = f"bytes {offsets[0]}-{offsets[-1]}/{size}"
    return FileResponse(HTTPStatus.PARTIAL_CONTENT, headers, Body(variant.content, offsets))


def _has_slash(target: str) -> bool:
    return target.partition("?")[0].endswith("/")


def _redirect(target: str) -> FileResponse:
    """Add the trailing slash. The location is relative, so it cannot name another host, and it stays correct
    behind a proxy that strips a path prefix."""
    path, mark, query = target.partition("?")
    location = quote(f"./{path.rpartition('/')[2]}/{mark}{query}", safe=URL_CHARACTERS, encoding="latin-1")
    return FileResponse(HTTPStatus.MOVED_PERMANENTLY, {"location": location, "cache-control": "no-cache"})


def _not_acceptable(encoding: str) -> FileResponse:
    reason = (
        f"This file is stored with the content coding {encoding}, which the client does not accept, and it "
        f"cannot be converted: it is damaged, or larger than {PAGE_BYTES >> 20} MiB. Browsers accept br only "
        "over HTTPS and from localhost; use HTTPS, or build the game with gzip compression.\n"
    )
    headers = {"content-type": "text/plain; charset=utf-8"}
    return FileResponse(HTTPStatus.NOT_ACCEPTABLE, headers, Body.whole(MemoryContent(reason.encode())))
