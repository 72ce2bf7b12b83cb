@tool
extends EditorPlugin
## Adds Project → Tools → Export Level for ConnServer, which exports the open scene.

const LevelExporter := preload("level_exporter.gd")
const TITLE := "Export Level for ConnServer"
const SETTINGS := "connserver_levels"  # where each scene was last exported to

var _dialog: EditorFileDialog


func _enter_tree() -> void:
	_dialog = EditorFileDialog.new()
	_dialog.title = TITLE
	_dialog.access = EditorFileDialog.ACCESS_FILESYSTEM
	_dialog.file_mode = EditorFileDialog.FILE_MODE_SAVE_FILE
	_dialog.add_filter("*.tscn")
	_dialog.file_selected.connect(_export)
	add_child(_dialog)
	add_tool_menu_item(TITLE + "...", _choose_file)


func _exit_tree() -> void:
	remove_tool_menu_item(TITLE + "...")
	_dialog.queue_free()


func _choose_file() -> void:
	var scene := EditorInterface.get_edited_scene_root()
	if not scene:
		return _tell("No scene is open; open the level first", EditorToaster.SEVERITY_ERROR)
	var settings := EditorInterface.get_editor_settings()
	_dialog.current_path = settings.get_project_metadata(SETTINGS, scene.scene_file_path, "level.tscn")
	_dialog.popup_file_dialog()


func _export(path: String) -> void:
	var scene := EditorInterface.get_edited_scene_root()
	var exporter := LevelExporter.new()
	if not exporter.save(scene, path):
		return _tell(exporter.report, EditorToaster.SEVERITY_ERROR)
	EditorInterface.get_editor_settings().set_project_metadata(SETTINGS, scene.scene_file_path, path)
	_tell(exporter.report, EditorToaster.SEVERITY_INFO)


func _tell(text: String, severity: EditorToaster.Severity) -> void:
	print(text)
	EditorInterface.get_editor_toaster().push_toast(text, severity)
