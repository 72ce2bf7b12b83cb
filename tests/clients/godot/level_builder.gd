extends SceneTree
## Saves res://level.scn, whose ground is in a binary resource, nested instances and a GridMap.


func _initialize() -> void:
	var mesh := NavigationMesh.new()  # 4 × 4 around its origin
	mesh.vertices = [Vector3(-2, 0, -2), Vector3(2, 0, -2), Vector3(2, 0, 2), Vector3(-2, 0, 2)]
	mesh.add_polygon([0, 1, 2, 3])
	ResourceSaver.save(mesh, "res://square.res", ResourceSaver.FLAG_COMPRESS)
	mesh = load("res://square.res")

	var room := NavigationRegion3D.new()
	room.navigation_mesh = mesh
	var chest: Marker3D = add(room, Marker3D.new(), Vector3(1, 0, 0))
	chest.set_meta("type", &"chest")
	chest.set_meta("name", "Zoë's \"best\"\n[node]")
	chest.set_meta("gold", 5)
	chest.set_meta("tint", Color.RED)
	save(room, "res://room.tscn")

	var wing := Node3D.new()
	add(wing, load("res://room.tscn").instantiate(), Vector3.ZERO)
	add(wing, load("res://room.tscn").instantiate(), Vector3(4.1, 0, 0)).get_child(0).set_meta("gold", 9)
	wing.set_editable_instance(wing.get_child(1), true)
	save(wing, "res://wing.tscn")

	var level := Node3D.new()
	level.position = Vector3(100, 7, 0)
	add(level, load("res://wing.tscn").instantiate(), Vector3.ZERO).rotate_y(PI / 2)
	var closed: NavigationRegion3D = add(level, NavigationRegion3D.new(), Vector3.ZERO)
	closed.enabled = false
	var start: Marker3D = add(level, Marker3D.new(), Vector3.ZERO)
	start.set_meta("type", "start")
	start.set_meta("size", Vector2i(2, 1))
	var grid: GridMap = add(level, GridMap.new(), Vector3(2, -2, -2))
	grid.cell_size = Vector3(4, 4, 4)
	grid.bake_navigation = true
	grid.mesh_library = MeshLibrary.new()
	grid.mesh_library.create_item(0)
	grid.mesh_library.set_item_navigation_mesh(0, mesh)
	grid.set_cell_item(Vector3i(0, 0, 0), 0)
	grid.set_cell_item(Vector3i(1, 0, 0), 0, grid.get_orthogonal_index_from_basis(Basis(Vector3.UP, PI / 2)))
	save(level, "res://level.scn")
	quit()


func add(scene: Node, child: Node3D, at: Vector3) -> Node3D:
	scene.add_child(child, true)
	child.owner = scene
	child.position = at
	return child


func save(scene: Node, path: String) -> void:
	var packed := PackedScene.new()
	scene.name = path.get_file().get_basename()
	packed.pack(scene)
	ResourceSaver.save(packed, path)
	scene.free()
