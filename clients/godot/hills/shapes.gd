@tool
extends RefCounted
## The sample's art is made of these.


static func ball(parent: Node3D, color: Color, at: Vector3, size: Vector3, sides := 14) -> MeshInstance3D:
	var mesh := SphereMesh.new()
	mesh.radial_segments = sides
	mesh.rings = sides >> 1
	return add(parent, mesh, color, at, size)


## [param top] is the width at the top, relative to the bottom.
static func cone(parent: Node3D, color: Color, at: Vector3, size: Vector3, top := 0.0) -> MeshInstance3D:
	var mesh := CylinderMesh.new()
	mesh.height = 1
	mesh.top_radius = top / 2
	mesh.radial_segments = 8
	mesh.rings = 0
	return add(parent, mesh, color, at, size)


static func box(parent: Node3D, color: Color, at: Vector3, size: Vector3) -> MeshInstance3D:
	var mesh := BoxMesh.new()
	mesh.size = size
	return add(parent, mesh, color, at, Vector3.ONE)


static func add(parent: Node3D, mesh: Mesh, color: Color, at: Vector3, size: Vector3) -> MeshInstance3D:
	var material := StandardMaterial3D.new()
	material.albedo_color = color
	material.vertex_color_use_as_albedo = true
	material.vertex_color_is_srgb = true
	var shape := MeshInstance3D.new()
	shape.mesh = mesh
	shape.material_override = material
	shape.position = at
	shape.scale = size
	parent.add_child(shape)
	return shape
