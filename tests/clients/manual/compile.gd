extends SceneTree
## Compiles the scripts that the command line names, and prints those with errors.


func _initialize() -> void:
	for path in OS.get_cmdline_user_args():
		var example: GDScript = load("res://" + path)
		if example == null or not example.can_instantiate():
			print("rejected: ", path)
	quit()
