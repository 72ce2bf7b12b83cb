extends SceneTree
## Exports a level from the command line:
## godot --headless -s addons/connserver/editor/export_level.gd -- res://level.tscn ../plugin/level.tscn

const LevelExporter := preload("level_exporter.gd")


func _initialize() -> void:
	var arguments := OS.get_cmdline_user_args()
	if arguments.size() != 2:
		return _fail("Pass the scene and the file to write: -- res://level.tscn ../plugin/level.tscn")
	var packed := load(arguments[0]) as PackedScene
	var scene := packed.instantiate() if packed else null  # outside the tree, so that the game does not start
	if not scene:
		return _fail("%s cannot be loaded; check its path, and run godot --headless --import" % arguments[0])
	var exporter := LevelExporter.new()
	var is_saved := exporter.save(scene, arguments[1])
	scene.free()
	if not is_saved:
		return _fail(exporter.report)
	print(exporter.report)
	quit()


func _fail(message: String) -> void:
	printerr(message)
	quit(1)
