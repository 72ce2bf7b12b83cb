"""The addon's exporter, from the command line and in the editor, against the server's loader."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.world import TileMap
from tests.clients.godot import engine, native
from tests.integration.client_languages import START_S

pytestmark = pytest.mark.integration

EXPORT = "-s", "addons/connserver/editor/export_level.gd", "--"

USE_MENU = """@tool
extends EditorPlugin

func _ready() -> void:
	while not EditorInterface.get_edited_scene_root():
		await get_tree().process_frame
	for menu: PopupMenu in EditorInterface.get_base_control().find_children("*", "PopupMenu", true, false):
		for index in menu.item_count:
			if menu.get_item_text(index) == "Export Level for ConnServer...":
				menu.index_pressed.emit(index)
	for dialog: Window in get_tree().root.find_children("*", "EditorFileDialog", true, false):
		if dialog.visible:
			dialog.file_selected.emit(OS.get_cmdline_user_args()[0])
	get_tree().quit()
"""


def run(files: dict[str, bytes], *options: str) -> tuple[int, str]:
    with native.started(files, *options) as godot:
        output = godot.communicate(timeout=START_S)[0]
    assert "SCRIPT ERROR" not in output, output
    return godot.returncode, output


@pytest.fixture(scope="module")
def project() -> dict[str, bytes]:
    addon = {name: data for name, data in engine.project(engine.LIBRARY).items() if name.startswith("addons")}
    files = {"project.godot": b"", "build.gd": (engine.HERE / "level_builder.gd").read_bytes()}
    with native.started(files, "-s", "build.gd") as godot:
        godot.communicate(timeout=START_S)
        return addon | engine.project(Path(godot.args[3]))


def check_level(path: Path) -> None:
    tiles = TileMap.load(path)
    first, second, start = tiles.objects
    assert [tiles.to_scene(*each.center) for each in (first, second)] == [
        pytest.approx((100, 7, z), abs=0.001) for z in (-1, -5.1)
    ]
    assert (first.name, first.properties, second.properties) == (
        'Zoë\'s "best"\n[node]',
        {"gold": 5},
        {"gold": 9},
    )
    assert (start.type, start.width, start.height) == ("start", 2, 1)
    assert tiles.path_between(second.center, tiles.from_scene(109.5, 7, 1.5))


def test_binary_resources_instances_and_grid_maps_are_exported(
    project: dict[str, bytes], tmp_path: Path
) -> None:
    exported = tmp_path / "level.tscn"
    status, output = run(project, *EXPORT, "res://level.scn", str(exported))
    assert status == 0 and "Exported 4 region(s) and 3 marker(s)" in output, output
    check_level(exported)
    before = exported.read_bytes()
    assert run(project, *EXPORT, "res://level.scn", str(exported))[0] == 0 and exported.read_bytes() == before


def test_the_exporter_says_what_it_cannot_do(project: dict[str, bytes], tmp_path: Path) -> None:
    unbaked = b'[gd_scene format=3]\n[node name="Hall" type="NavigationRegion3D"]\n'
    (original := tmp_path / "original.tscn").write_bytes(unbaked)
    status, output = run(project | {"a.tscn": unbaked}, *EXPORT, "res://a.tscn", str(original))
    assert status == 1 and "Hall has no polygons" in output and "is not an exported level" in output, output
    assert original.read_bytes() == unbaked


def test_the_editor_exports_the_open_scene(project: dict[str, bytes], tmp_path: Path) -> None:
    plugins = ", ".join(f'"res://addons/{name}/plugin.cfg"' for name in ("connserver", "user"))
    files = project | {
        "project.godot": f"config_version=5\n[editor_plugins]\nenabled=PackedStringArray({plugins})".encode(),
        "addons/user/plugin.cfg": project["addons/connserver/plugin.cfg"].replace(b"editor/", b""),
        "addons/user/plugin.gd": USE_MENU.encode(),
    }
    output = run(files, "--editor", "res://level.scn", "--", str(tmp_path / "level.tscn"))[1]
    assert "Exported 4 region(s)" in output, output
    check_level(tmp_path / "level.tscn")
