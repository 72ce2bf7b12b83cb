@tool
extends RefCounted
## Writes the navigation regions, links and markers of a scene to one text scene that the server loads.
## That file refers to no other, and is the same for as long as the level is.

const SIGNATURE := "; Exported for ConnServer. Edit the original scene instead of this file."
const MARKER_VALUES := [
	TYPE_BOOL, TYPE_INT, TYPE_FLOAT, TYPE_STRING, TYPE_STRING_NAME, TYPE_VECTOR2, TYPE_VECTOR2I, TYPE_VECTOR3,
	TYPE_VECTOR3I,
]

## What [method save] has written, or why it has failed.
var report := ""

var _meshes: Dictionary[NavigationMesh, String] = {}  # the ID of each
var _resources := PackedStringArray()
var _nodes := PackedStringArray()
var _names: Dictionary[String, int] = {}  # how often each was used
var _regions := 0
var _markers := 0
var _problems := PackedStringArray()


## Returns whether the file was written. A relative path starts at the project's directory.
func save(scene: Node, path: String) -> bool:
	if FileAccess.file_exists(path) and not SIGNATURE in FileAccess.get_file_as_string(path).left(200):
		_problems.append("%s exists and is not an exported level; choose another name, or delete it" % path)
	_visit(scene, Transform3D.IDENTITY, "")
	if not _regions and not _problems:
		_problems.append("The scene has no enabled NavigationRegion3D; add one, and bake its mesh")
	if _problems:
		report = "\n".join(_problems)
		return false
	var margin: float = ProjectSettings.get_setting("navigation/3d/default_edge_connection_margin")
	if not ProjectSettings.get_setting("navigation/3d/use_edge_connections"):
		margin = 0
	var root := _section('node name="Level" type="Node3D"', {"metadata/edge_connection_margin": margin})
	var text := "[gd_scene format=3]\n%s\n%s%s%s" % [SIGNATURE, "".join(_resources), root, "".join(_nodes)]
	var file := FileAccess.open(path, FileAccess.WRITE)
	if not file or not file.store_string(text):
		report = "%s cannot be written; check its directory and permissions" % path
		return false
	file.close()
	report = "Exported %d region(s) and %d marker(s) to %s" % [_regions, _markers, path]
	return true


## The transforms are composed here, because [member Node3D.global_transform] needs a scene tree.
func _visit(node: Node, outer: Transform3D, label: String) -> void:
	var transform := Transform3D.IDENTITY
	if node is Node3D:
		transform = node.transform if node.top_level else outer * node.transform
	var name := label if label else String(node.name)
	if node is InstancePlaceholder:
		_problems.append("%s is a placeholder, whose scene is not loaded; turn that option off" % name)
	elif node is NavigationRegion3D and node.enabled:
		_add_region(name, node.navigation_mesh, transform, node.navigation_layers, node.use_edge_connections)
	elif node is GridMap and node.bake_navigation and node.mesh_library:
		_add_cells(name, node, transform)
	elif node is NavigationLink3D and node.enabled:  # so that the server warns about it
		_add_node(name, "NavigationLink3D", {transform = transform})
	elif node is Marker3D and node.has_meta("type"):
		_add_marker(name, node, transform)
	for child in node.get_children():
		_visit(child, transform, "%s > %s" % [label, child.name] if label else String(child.name))


func _add_cells(name: String, grid: GridMap, transform: Transform3D) -> void:
	var library := grid.mesh_library
	var cells := grid.get_used_cells()
	cells.sort()
	for cell in cells:
		var item := grid.get_cell_item(cell)
		var mesh := library.get_item_navigation_mesh(item) if item in library.get_item_list() else null
		if mesh and mesh.get_polygon_count():
			var basis := grid.get_cell_item_basis(cell).scaled(Vector3.ONE * grid.cell_scale)
			var local := Transform3D(basis, grid.map_to_local(cell)) * library.get_item_navigation_mesh_transform(item)
			_add_region("%s %s" % [name, cell], mesh, transform * local, library.get_item_navigation_layers(item), true)


func _add_region(name: String, mesh: NavigationMesh, transform: Transform3D, layers: int, joins: bool) -> void:
	if not mesh or not mesh.get_polygon_count():
		_problems.append("The region %s has no polygons; bake its navigation mesh, or disable it" % name)
		return
	if not mesh in _meshes:
		_meshes[mesh] = str(_meshes.size() + 1)
		var values := {vertices = mesh.get_vertices(), polygons = range(mesh.get_polygon_count()).map(mesh.get_polygon)}
		_resources.append(_section('sub_resource type="NavigationMesh" id="%s"' % _meshes[mesh], values))
	_regions += 1
	_add_node(name, "NavigationRegion3D", {transform = transform, navigation_layers = layers, use_edge_connections = joins})
	_nodes.append('navigation_mesh = SubResource("%s")\n' % _meshes[mesh])


func _add_marker(name: String, marker: Marker3D, transform: Transform3D) -> void:
	var values := {transform = transform}
	for key in marker.get_meta_list():
		if typeof(marker.get_meta(key)) in MARKER_VALUES and not key.begins_with("_edit"):
			values["metadata/" + key] = marker.get_meta(key)
	if not "metadata/type" in values:
		_problems.append("The metadata `type` of the marker %s is not a string; make it one" % name)
	_markers += 1
	_add_node(name, "Marker3D", values)


func _add_node(name: String, type: String, values: Dictionary) -> void:
	name = name.validate_node_name()
	_names[name] = _names.get(name, 0) + 1
	if _names[name] > 1:
		name += " #%d" % _names[name]
	_nodes.append(_section('node name=%s type="%s" parent="."' % [var_to_str(name), type], values))


static func _section(heading: String, values: Dictionary) -> String:
	var text := "\n[%s]\n" % heading
	for key: String in values:
		text += "%s = %s\n" % [key, var_to_str(values[key])]
	return text
