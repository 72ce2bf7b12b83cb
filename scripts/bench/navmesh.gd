extends SceneTree
## Bakes the scenes of navmesh.py, and asks Godot's navigation for paths between random points.
## Arguments: the output directory, the number of pairs for each scene, and optionally a scene of the project
## to measure instead.

const MAX_DISTANCE := 30.0

var source: NavigationMeshSourceGeometryData3D


func _initialize() -> void:
	if OS.get_cmdline_user_args().size() > 2:
		await measure_level(OS.get_cmdline_user_args()[2])
		return quit()
	await measure("hills", hills, 0.5, 0.25)
	await measure("cliffs", cliffs, 0.5, 0.25)
	await measure("village", village.bind(1.6), 0.5, 0.25)
	await measure("slim", village.bind(0.8), 0.25, 0.125)
	await measure("gorge", bridge.bind(false), 0.5, 0.25)
	await measure("underpass", bridge.bind(true), 0.5, 0.25)
	await measure("storeys", storeys, 0.5, 0.25)
	await measure("spiral", spiral, 0.5, 0.25)
	quit()


func hills() -> void:
	var faces := PackedVector3Array()
	for x in range(-64, 64):
		for z in range(-64, 64):
			for corner: Array in [[0, 0], [1, 0], [0, 1], [1, 0], [1, 1], [0, 1]]:
				faces.append(on_hills(x + corner[0], z + corner[1]))
	source.add_faces(faces, Transform3D.IDENTITY)
	for index in 200:
		var size := Vector3(randf_range(0.5, 7), 6, randf_range(0.5, 4))
		box(turned(on_hills(randf_range(-60, 60), randf_range(-60, 60))), Vector3.ZERO, size)


func on_hills(x: float, z: float) -> Vector3:
	return Vector3(x, 5 * sin(x / 9) * cos(z / 11) + 1.5 * sin(x / 4 + z / 5), z)


## Plateaus, of which two in three have a ramp.
func cliffs() -> void:
	box(Transform3D.IDENTITY, Vector3.DOWN / 2, Vector3(90, 1, 90))
	for index in 9:
		var place := turned(Vector3(index % 3 * 28 - 28, 0, floori(index / 3.0) * 28 - 28))
		var height := randf_range(1, 4)
		box(place, Vector3.UP * height / 2, Vector3(12, height, 12))
		if index % 3:
			ramp(place, Vector3(9.5, height / 2, 0), Vector3(7, height, randf_range(2, 4)))


## Houses with thin walls, two narrow doors, a roof and a table, between fences.
func village(door: float) -> void:
	box(Transform3D.IDENTITY, Vector3.DOWN / 2, Vector3(70, 1, 70))
	for index in 16:
		var place := turned(Vector3(index % 4 * 16 - 24, 0, floori(index / 4.0) * 16 - 24))
		for side: int in [-1, 1]:
			box(place, Vector3(side * 4, 1.5, 0), Vector3(0.1, 3, 8))
			for z: int in [-4, 4]:
				box(place, Vector3(side * (2 + door / 4), 1.5, z), Vector3(4 - door / 2, 3, 0.1))
		box(place, Vector3(0, 3, 0), Vector3(9, 0.2, 9))
		box(place, Vector3(1, 0.8, 0), Vector3(2.5, 0.1, 2.5))
		box(place, Vector3(7, 0.6, 0), Vector3(0.05, 1.2, 12))


func bridge(has_way_down: bool) -> void:
	var place := Transform3D(Basis(Vector3.UP, 0.4))
	box(place, Vector3(0, -4.5, 0), Vector3(12, 1, 40))
	box(place, Vector3(0, -0.1, 0), Vector3(12, 0.2, 2))
	for side: int in [-1, 1]:
		box(place, Vector3(side * 16, -2, 0), Vector3(20, 4, 40))
	if has_way_down:
		ramp(place, Vector3(-2, -2, 12), Vector3(8, 4, 4))


## A house of four floors with different inner walls. No ramp leads to the highest.
func storeys() -> void:
	var place := Transform3D(Basis(Vector3.UP, 0.3))
	box(place, Vector3.DOWN / 2, Vector3(50, 1, 50))
	for storey in 4:
		var level := place.translated_local(Vector3.UP * 3 * storey).rotated_local(Vector3.UP, PI * storey)
		if storey:
			box(level, Vector3(0, -0.1, 0), Vector3(24, 0.2, 20))
		for index in 5:
			var wall := level * turned(Vector3(randf_range(-7, 7), 0, randf_range(-6, 6)))
			box(wall, Vector3.UP * 1.4, Vector3(0.1, 2.8, randf_range(3, 8)))
		if storey < 2:
			slab(level, Vector3(-6, 0, 11.5), Vector3(2, 3, 11.5), 3)
			box(level, Vector3(4, 2.9, 11.5), Vector3(4, 0.2, 3))
			box(level, Vector3(-8, -0.1, 11.5), Vector3(4, 0.2, 3))


## A ramp that winds three times around a tower.
func spiral() -> void:
	box(Transform3D.IDENTITY, Vector3.DOWN / 2, Vector3(40, 1, 40))
	var faces := PackedVector3Array()
	for step in 72:
		for corner: Array in [[0, 3], [0, 7], [1, 3], [1, 3], [0, 7], [1, 7]]:
			var turns: float = (step + corner[0]) / 24.0
			faces.append(Vector3(corner[1] * cos(turns * TAU), turns * 3.5, corner[1] * sin(turns * TAU)))
	source.add_faces(faces, Transform3D.IDENTITY)


func slab(place: Transform3D, from: Vector3, to: Vector3, width: float) -> void:
	var slope := Transform3D(Basis.looking_at(to - from), (from + to) / 2)
	box(place * slope, Vector3.DOWN / 10, Vector3(width, 0.2, from.distance_to(to)))


func turned(origin: Vector3) -> Transform3D:
	return Transform3D(Basis(Vector3.UP, randf() * TAU), origin)


func box(place: Transform3D, center: Vector3, size: Vector3) -> void:
	var mesh := BoxMesh.new()
	mesh.size = size
	source.add_mesh_array(mesh.get_mesh_arrays(), place.translated_local(center))


func ramp(place: Transform3D, center: Vector3, size: Vector3) -> void:
	var mesh := PrismMesh.new()
	mesh.size = size
	mesh.left_to_right = 0
	source.add_mesh_array(mesh.get_mesh_arrays(), place.translated_local(center))


func measure(scene: String, build: Callable, agent_radius: float, cell_size: float) -> void:
	seed(1)
	source = NavigationMeshSourceGeometryData3D.new()
	build.call()
	var mesh := NavigationMesh.new()
	mesh.agent_radius = agent_radius
	mesh.cell_size = cell_size
	if scene == "spiral":  # the default tears a surface that covers itself
		mesh.sample_partition_type = NavigationMesh.SAMPLE_PARTITION_LAYERS
	NavigationServer3D.bake_from_source_geometry_data(mesh, source)
	var stem := OS.get_cmdline_user_args()[0].path_join(scene)
	ResourceSaver.save(mesh, stem + ".tres")

	var map := NavigationServer3D.map_create()
	NavigationServer3D.map_set_cell_size(map, cell_size)
	NavigationServer3D.map_set_active(map, true)
	NavigationServer3D.map_set_use_async_iterations(map, false)
	var region := NavigationServer3D.region_create()
	NavigationServer3D.region_set_use_async_iterations(region, false)
	NavigationServer3D.region_set_navigation_mesh(region, mesh)
	NavigationServer3D.region_set_map(region, map)
	await ask(map, stem, Vector3(15, 0, -15))
	NavigationServer3D.free_rid(region)
	NavigationServer3D.free_rid(map)
	print("baked %s: %d polygons" % [scene, mesh.get_polygon_count()])


## Godot navigates the original scene, and the server gets its export. Paths start near the scene's origin.
func measure_level(scene: String) -> void:
	var level: Node = load(scene).instantiate()
	var stem := OS.get_cmdline_user_args()[0].path_join(scene.get_file().get_basename())
	var exporter: RefCounted = load("res://addons/connserver/editor/level_exporter.gd").new()
	exporter.save(level, stem + ".tscn")
	print(exporter.report)
	root.add_child(level)
	var map := root.find_world_3d().navigation_map
	NavigationServer3D.map_set_use_async_iterations(map, false)
	for frame in 30:  # regions are built on other threads
		await physics_frame
	await ask(map, stem, Vector3.ZERO)


func ask(map: RID, stem: String, near_start: Vector3) -> void:
	while not NavigationServer3D.map_get_iteration_id(map) or not random_point(map):
		await physics_frame
	seed(2)
	var start := NavigationServer3D.map_get_closest_point(map, near_start)
	var pairs := []
	while pairs.size() < int(OS.get_cmdline_user_args()[1]):
		var from := random_point(map)
		var to := random_point(map)
		if from.distance_to(to) <= MAX_DISTANCE and path(map, start, from):
			pairs.append([listed(from), listed(to), path(map, from, to)])
	FileAccess.open(stem + ".json", FileAccess.WRITE).store_string(JSON.stringify([listed(start), pairs]))


func random_point(map: RID) -> Vector3:
	return NavigationServer3D.map_get_random_point(map, 1, true)


## Empty if the goal is not reachable.
func path(map: RID, from: Vector3, to: Vector3) -> Array:
	var points := Array(NavigationServer3D.map_get_path(map, from, to, true))
	return points.map(listed) if points and points[-1].distance_to(to) < 0.01 else []


func listed(point: Vector3) -> Array:
	return [point.x, point.y, point.z]
