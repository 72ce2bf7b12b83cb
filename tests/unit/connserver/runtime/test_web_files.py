"""Static files: what is found, what is withheld, content codings, revalidation and ranges."""

from __future__ import annotations

import gzip
import json
import os
import random
import re
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urljoin, urlsplit

import brotli
import pytest

from connserver import system
from connserver.admin.host.checks.check import examine
from connserver.config import ClusterConfig, GatewayConfig, load_cluster
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ConfigError
from connserver.runtime.web_files import SCRIPT, content, variants
from connserver.runtime.web_files.content import CHUNK_BYTES, SMALL_BYTES
from connserver.runtime.web_files.problems import files_note
from connserver.runtime.web_files.site import FileRequest, FileResponse, Site
from connserver.runtime.web_files.variants import SlowWork
from tests.support.docs import DOCS

needs_links = pytest.mark.posix("creating symbolic links is a privilege on Windows")

BROWSER = "gzip, deflate, br, zstd"
CODE = b"let gems = 0;\n" * 30_000
KEY = b"-----BEGIN EC PRIVATE KEY-----\n" + b"A" * 64 + b"\n-----END EC PRIVATE KEY-----\n"
ISOLATION = "Cross-Origin-Opener-Policy: same-origin"


class Received(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


def write(directory: Path, files: dict[str, bytes]) -> None:
    """Write files as a reproducible build does: all with the same modification time."""
    for name, data in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        os.utime(path, (499_162_500, 499_162_500))


def serve(directory: Path, files: dict[str, bytes], **settings: Any) -> Site:
    write(directory, files)
    return Site(directory, ClusterConfig(gateway=GatewayConfig(files=directory, **settings)))


def respond(site: Site, target: str, method: str = "GET", **headers: str) -> FileResponse | None:
    request = FileRequest(method, target, {name.replace("_", "-"): value for name, value in headers.items()})
    return site.answer(request) or site.answer_deep_link(request)


def get(site: Site, target: str, method: str = "GET", **headers: str) -> Received:
    response = respond(site, target, method, **headers)
    if response is None:
        return Received(404, {}, b"")
    return Received(response.status, dict(response.headers), b"".join(response.body))


def configure(directory: Path, text: str) -> ClusterConfig:
    (directory / "cluster.toml").write_text(text)
    return load_cluster(directory / "cluster.toml", environ={"CS_STATE_DIR": str(directory / "state")})


# --- names ---


@pytest.mark.parametrize(
    "name",
    [
        "a b+c.js",
        pytest.param("50%#?.png", marks=pytest.mark.posix("not a name on Windows")),
        "ゲーム\u3000.pck",
        "a\u00a0b",
        "👩\u200d🚀.png",
        pytest.param("a\\b", marks=pytest.mark.posix("not a name on Windows")),
        pytest.param("data:x,y", marks=pytest.mark.posix("not a name on Windows")),
        pytest.param("caf\udce9", marks=pytest.mark.linux("a name that is not UTF-8")),
    ],
)
def test_any_file_name_is_served(tmp_path: Path, name: str) -> None:
    site = serve(tmp_path, {f"play/{name}": b"x"})
    assert get(site, f"//play/{quote(os.fsencode(name))}?v=2").body == b"x"


@pytest.mark.posix("symbolic links")
def test_only_the_top_level_well_known_directory_is_not_hidden(tmp_path: Path) -> None:
    hidden = [".env", ".well-known/.env", "sub/.well-known/x", ".git/config", "art/Thumbs.db"]
    site = serve(tmp_path, dict.fromkeys([*hidden, ".well-known/apple-app-site-association"], b"{}"))
    assert get(site, "/.well-known/apple-app-site-association").headers["content-type"] == "application/json"
    for name in (*hidden, ".well-known/../.env", "x" * 5_000):
        assert get(site, f"/{name}").status == 404, name


@pytest.mark.parametrize(
    "target",
    [
        "/play",
        "/play?room=a%20b&c",
        "//evil.example",
        pytest.param("/\\evil.example", marks=pytest.mark.posix("not a name on Windows")),
        "/a%2Fb",
    ],
)
def test_a_directory_redirects_to_its_index_on_the_same_host(tmp_path: Path, target: str) -> None:
    names = filter(system.is_safe_relative_path, ("play", "evil.example", "\\evil.example", "a/b"))
    site = serve(tmp_path, {f"{name}/index.html": b"x" for name in names})
    status, headers, _ = get(site, target)
    assert status == 301 and headers["location"].startswith("./") and "\\" not in headers["location"]
    location = urlsplit(urljoin(f"http://game.example{target}", headers["location"]))
    assert (location.netloc, location.query) == ("game.example", target.partition("?")[2])
    assert get(site, location.path).body == b"x" + SCRIPT


def test_a_directory_without_an_index_is_left_to_plugins(tmp_path: Path) -> None:
    assert respond(serve(tmp_path, {"scores/old.json": b"[]"}), "/scores") is None


@pytest.mark.parametrize(
    ("target", "headers", "status"),
    [
        ("/room/K7", {}, 200),
        ("/room/K7/", {}, 200),
        ("/user/ann.lee", {"accept": "text/html,*/*;q=0.8", "sec_fetch_mode": "navigate"}, 200),
        ("/game.wasm", {"accept": "*/*"}, 404),
        ("/api/typo", {"accept": "*/*", "sec_fetch_mode": "cors"}, 404),
        ("/api/typo", {"accept": "application/json"}, 404),
        ("/.well-known/acme-challenge/k3f9", {}, 404),
        ("/.env", {"accept": "text/html"}, 404),
    ],
)
def test_the_fallback_page_answers_only_deep_links(
    tmp_path: Path, target: str, headers: dict[str, str], status: int
) -> None:
    site = serve(tmp_path, {"app.html": b"app"}, fallback_page="app.html")
    assert get(site, target, **headers)[::2] == (status, b"app" + SCRIPT if status == 200 else b"")


def test_configured_headers_follow_the_served_file(tmp_path: Path) -> None:
    rules = (ISOLATION, "/assets/* Cache-Control: max-age=60", "*.lvl Content-Type: application/json")
    files = {"index.html": b"", "assets/maps/a.lvl": b"{}"}
    site = serve(tmp_path, files, file_headers=rules, fallback_page="index.html")
    asset, page = get(site, "/assets/maps/a.lvl").headers, get(site, "/assets/missing").headers
    assert (asset["cache-control"], asset["content-type"]) == ("max-age=60", "application/json")
    assert page["cache-control"] == "no-cache"
    status, headers, _ = get(site, "/", if_none_match=page["etag"])
    assert (status, headers["cross-origin-opener-policy"]) == (304, "same-origin")


def test_errors_and_redirects_get_the_headers_that_do_not_describe_the_file(tmp_path: Path) -> None:
    rules = ("Access-Control-Allow-Origin: *", "Cache-Control: max-age=60", "Content-Type: video/mp4")
    files = {"a.mp4": b"film", "damaged.wasm.br": b"\xff" * 9, "maps/index.html": b""}
    site = serve(tmp_path, files, file_headers=rules)
    responses = [
        get(site, "/a.mp4", range="bytes=50-"),
        get(site, "/a.mp4", if_match='"other"'),
        get(site, "/damaged.wasm", accept_encoding="gzip"),
        get(site, "/maps"),
    ]
    assert [response.status for response in responses] == [416, 412, 406, 301]
    for _, headers, _ in responses:
        assert headers["access-control-allow-origin"] == "*"
        assert not {"max-age=60", "video/mp4"} & set(headers.values())


# --- content codings ---


@pytest.mark.parametrize(
    ("name", "kind", "encoding"),
    [
        ("game.framework.js.gz", "text/javascript; charset=utf-8", "gzip"),
        ("game.wasm.br", "application/wasm", "br"),
        ("GAME.WASM.GZ", "application/wasm", "gzip"),
        ("game.data.br", "application/octet-stream", "br"),
        ("game.symbols.json.gz", "application/json", "gzip"),
        ("logo.svgz", "image/svg+xml", "gzip"),
        ("mods.tar.gz", "application/gzip", None),
        ("level.json.gz", "application/gzip", None),
    ],
)
def test_compressed_files_are_sent_as_stored(
    tmp_path: Path, name: str, kind: str, encoding: str | None
) -> None:
    stored = brotli.compress(CODE, quality=1) if encoding == "br" else gzip.compress(CODE)
    _, headers, body = get(serve(tmp_path, {name: stored}), f"/{name}", accept_encoding=BROWSER)
    assert (headers["content-type"], headers.get("content-encoding"), body) == (kind, encoding, stored)


@pytest.mark.parametrize("target", ["/game.wasm.br", "/game.wasm"])
def test_brotli_is_converted_for_clients_that_do_not_accept_it(
    tmp_path: Path, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = CODE + random.Random(1).randbytes(3 * CHUNK_BYTES) + CODE
    site = serve(tmp_path, {"game.wasm.br": brotli.compress(data, quality=1)})
    _, headers, body = get(site, target, accept_encoding="gzip, deflate")
    assert headers["content-encoding"] == "gzip" and gzip.decompress(body) == data
    assert get(site, target, accept_encoding="identity", range="bytes=4-7")[::2] == (206, b"gems")
    monkeypatch.setattr(variants, "PAGE_BYTES", 1_000)
    status, _, body = get(site, target, accept_encoding="gzip")
    assert status == 406 and b"HTTPS" in body


def test_a_precompressed_page_also_learns_the_gateways(tmp_path: Path) -> None:
    site = serve(tmp_path, {"index.html.gz": gzip.compress(CODE)})
    assert gzip.decompress(get(site, "/", accept_encoding=BROWSER).body) == CODE + SCRIPT


@pytest.mark.parametrize(
    ("accepted", "suffix"),
    [(BROWSER, ".br"), ("*", ".br"), ("*, br; q=0.0", ".gz"), ("GZIP", ".gz"), ("gzip;q=0", ""), ("", "")],
)
def test_siblings_are_negotiated(tmp_path: Path, accepted: str, suffix: str) -> None:
    files = {"a.pck": CODE, "a.pck.br": brotli.compress(CODE, quality=1), "a.pck.gz": gzip.compress(CODE, 1)}
    _, headers, body = get(serve(tmp_path, files), "/a.pck", accept_encoding=accepted)
    assert body == files[f"a.pck{suffix}"] and headers["vary"] == "accept-encoding"
    assert headers.get("content-encoding") == {".br": "br", ".gz": "gzip"}.get(suffix)


@pytest.mark.parametrize(
    "leftover", [brotli.compress(b"old();"), brotli.compress(CODE, quality=1)[:-1], b"?" * 9]
)
def test_a_stale_or_damaged_sibling_is_ignored(tmp_path: Path, leftover: bytes) -> None:
    site = serve(tmp_path, {"a.js": CODE, "a.js.br": leftover, "a.js.gz": gzip.compress(CODE)[:-20]})
    assert gzip.decompress(get(site, "/a.js", accept_encoding=BROWSER).body) == CODE


# --- revalidation and ranges ---


def change_time(path: Path) -> int:
    with path.open("rb") as file:  # on Windows, `stat` would return the creation time
        return os.fstat(file.fileno()).st_ctime_ns


@pytest.mark.parametrize("size", [10, 2 * SMALL_BYTES])
@pytest.mark.parametrize("accepted", ["", "gzip"])
def test_a_new_build_with_the_same_size_and_time_is_served(
    tmp_path: Path, size: int, accepted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(content, "SETTLE_S", -60.0)
    site, file = serve(tmp_path, {"a.js": b"1" * size}), tmp_path / "a.js"
    old, changed_at = get(site, "/a.js", accept_encoding=accepted), change_time(file)
    while change_time(file) == changed_at:  # until the file system's clock ticks
        write(tmp_path, {"a.js": b"2" * size})
    status, headers, body = get(site, "/a.js", accept_encoding=accepted, if_none_match=old.headers["etag"])
    assert status == 200 and (gzip.decompress(body) if "content-encoding" in headers else body) == b"2" * size


@pytest.mark.posix("symbolic links")
@needs_links
def test_switching_a_link_deploys_a_build(tmp_path: Path) -> None:
    write(tmp_path, {"1/a.js": b"1", "2/a.js": b"2"})
    site = Site(tmp_path / "web", ClusterConfig())
    for build in ("1", "2"):
        (tmp_path / "new").symlink_to(build)
        (tmp_path / "new").replace(tmp_path / "web")
        assert get(site, "/a.js").body == build.encode()


@pytest.mark.parametrize(
    ("method", "headers", "status", "body"),
    [
        ("GET", {"range": "bytes=2-99"}, 206, b"23456789"),
        ("GET", {"range": "bytes=-99"}, 206, b"0123456789"),
        ("GET", {"range": "bytes=-0"}, 416, b""),
        ("GET", {"range": "bytes=5-2"}, 200, b"0123456789"),
        ("GET", {"range": f"bytes={'9' * 5_000}-"}, 200, b"0123456789"),
        ("HEAD", {"range": "bytes=2-3"}, 200, b"0123456789"),
        ("GET", {"range": "bytes=2-3", "if_range": "TAG"}, 206, b"23"),
        ("GET", {"range": "bytes=2-3", "if_range": "W/TAG"}, 200, b"0123456789"),
        ("GET", {"range": "bytes=2-3", "if_match": '"old"'}, 412, b""),
        ("GET", {"range": "bytes=2-3", "if_match": "TAG"}, 206, b"23"),
        ("GET", {"if_none_match": '"old", W/TAG'}, 304, b""),
        ("GET", {"if_modified_since": "Fri, 01 Jan 2100 00:00:00 GMT"}, 200, b"0123456789"),
    ],
)
def test_conditions_and_ranges(
    tmp_path: Path, method: str, headers: dict[str, str], status: int, body: bytes
) -> None:
    site = serve(tmp_path, {"a.ogg": b"0123456789"})
    etag = get(site, "/a.ogg").headers["etag"]
    given = {name: value.replace("TAG", etag) for name, value in headers.items()}
    assert get(site, "/a.ogg", method, **given)[::2] == (status, body)


def test_random_ranges_of_a_large_file(tmp_path: Path) -> None:
    chance = random.Random(9)
    data = chance.randbytes(5 * CHUNK_BYTES + 17)
    site = serve(tmp_path, {"a.pck": data})
    for _ in range(50):
        first, last = sorted(chance.choices(range(len(data)), k=2))
        _, headers, body = get(site, "/a.pck", range=f"bytes={first}-{last}", accept_encoding=BROWSER)
        assert (
            body == data[first : last + 1] and headers["content-range"] == f"bytes {first}-{last}/{len(data)}"
        )


def test_downloads_share_one_copy_even_after_an_eviction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(variants, "CACHE_BYTES", 0)
    monkeypatch.setattr(content, "SETTLE_S", -60.0)
    site = serve(tmp_path, {"a.js": CODE})
    for headers in ({"accept_encoding": "gzip"}, {"range": "bytes=1000-"}):
        first, second = respond(site, "/a.js", **headers), respond(site, "/a.js", **headers)
        assert first is not None and second is not None and first.body.content is second.body.content


def test_a_large_file_is_prepared_only_by_a_caller_that_may_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(content, "SETTLE_S", -60.0)
    site = serve(tmp_path, {"a.js": CODE})
    hurried = FileRequest("GET", "/a.js", {"accept-encoding": "gzip"}, may_wait=False)
    with pytest.raises(SlowWork):
        site.answer(hurried)
    assert site.answer(replace(hurried, may_wait=True)) == site.answer(hurried)


# --- private files and settings ---


@pytest.mark.parametrize("has_links", [False, pytest.param(True, marks=needs_links)])
def test_private_files_are_withheld_and_listed_by_check(tmp_path: Path, has_links: bool) -> None:
    private = {
        "local.toml": b"",
        "cluster.toml.bak": b"",
        "hmac": b"s" * 40,
        "cluster.secret": b"s" * 40,
        "cron.token": b"t",
        "prod.env": b"# keys\nKEY=1",
        "prod.env.old": b"export KEY=1",
        "rclone.conf": b"",
        "rclone.secret.bak": b"",
        "webhook.secret~": b"",
        "tls/both.pem": b"-----BEGIN CERTIFICATE-----\n" + b"A" * 5_000 + KEY,
        "account.json": json.dumps({"private_key": KEY.decode()}).encode(),
        "monday": b"PGDMP\x01",
        "monday.data.gz": gzip.compress(b"PGDMP\x01"),
        "state/demo/log/gw.log": b"",
        "plugin/plugin.toml": b"",
        "plugin/people/names.py": b"",
    }
    public = {"index.html": b"", "game.py": b"", "rsa.js": b'head = "-----BEGIN RSA PRIVATE KEY-----\\n" + x'}
    public |= {"video.player.js": b"", "app.env.js": b"a=1", "sky.env": b"\x86\x16\0\na=1"}
    write(tmp_path, private | public)
    config = configure(tmp_path, '[gateway]\nfiles = "."\n[auth]\nprovider = "hmac"\nsecret_file = "hmac"\n')
    site = Site(tmp_path, config)
    for number, name in enumerate(["cluster.toml", *private]):
        if has_links:
            (tmp_path / f"z{number}.png").symlink_to(name)
        assert get(site, f"/{name}").status == get(site, f"/z{number}.png").status == 404, name
    if has_links:
        (tmp_path / "zdir").symlink_to("plugin/people")
    (tmp_path / "zhard").hardlink_to(tmp_path / "hmac")
    assert {get(site, target).status for target in ("/zdir/names.py", "/zhard", "/monday.data")} == {404}
    assert {get(site, f"/{name}").status for name in public} == {200}
    note = files_note(config)
    assert "cluster.toml (configuration)" in note and "hmac (a secret)" in note and "index.html" not in note


@pytest.mark.posix("symbolic links")
def test_check_reports_a_directory_that_cannot_work(tmp_path: Path) -> None:
    config = configure(tmp_path, '[gateway]\nfiles = "web"\nfallback_page = "app.html"\n')
    assert any("web is missing" in note for note in examine(config))
    write(tmp_path, {"web/plugin.toml": b""})
    assert "which is a plugin, so nothing in it is served" in files_note(config)
    (tmp_path / "web/plugin.toml").unlink()
    assert "app.html is missing" in files_note(config)
    write(tmp_path, {"web/app.html": b""})
    assert files_note(config) == ""


@needs_links
def test_links_that_are_not_followed(tmp_path: Path) -> None:
    site = serve(tmp_path / "web", {".env": b""})
    for name, target in {"env": ".env", "loop": "loop", "art": tmp_path}.items():
        (tmp_path / "web" / name).symlink_to(target)
        assert get(site, f"/{name}").status == 404, name
    config = configure(tmp_path, '[gateway]\nfiles = "web"\n')
    assert "art (a link that leads outside the directory)" in files_note(config)


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('files = "web"\nfile_headers = ["COOP same-origin"]', "is not a header"),
        ('files = "web"\nfile_headers = ["Content-Length: 0"]', "cannot be set"),
        ('files = "web"\nfile_headers = ["A: b\\r\\nC: d"]', "is not a header"),
        ('files = "web"\nfallback_page = "../cluster.toml"', "inside the `files` directory"),
        ('files = "web"\nfallback_page = "/index.html"', "inside the `files` directory"),
        ('fallback_page = "index.html"', "applies only to static files"),
    ],
)
def test_invalid_settings_are_refused(tmp_path: Path, lines: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        configure(tmp_path, f"[gateway]\n{lines}\n")


def test_the_documented_settings_are_shared_but_do_not_outdate_joined_gateways(tmp_path: Path) -> None:
    pages = (DOCS / "web-files.md").read_text() + (DOCS / "reference/web-files.md").read_text()
    blocks = re.findall(r"```toml\n(.*?)```", pages, re.DOTALL)
    plain = configure(tmp_path, "")
    assert blocks and "gateway" not in json.loads(shared_text(plain))
    for block in blocks:
        config = configure(tmp_path, block)
        assert with_shared(plain, shared_text(config)).gateway == config.gateway
        assert config.section_digests == plain.section_digests
