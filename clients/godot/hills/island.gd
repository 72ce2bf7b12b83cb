@tool
extends Node3D
## The scenery. After a change, reopen plugin/level.tscn, select its root, and press Bake NavigationMesh.

const Shapes := preload("shapes.gd")
const RADIUS := 36
const CLEARING := Vector2(0, 7)
const BRIDGE := Vector3(5, 5, 17)  # the middle of its deck

var _random := RandomNumberGenerator.new()


func _ready() -> void:
	_random.seed = 5
	_add_ground()
	_add_bridge()
	for index in 120:
		var at := ground(_random.randf_range(-30, 30), _random.randf_range(-30, 30))
		var size := _random.randf_range(0.8, 1.3)
		if at.y < 1.2 or CLEARING.distance_to(Vector2(at.x, at.z / 1.5)) < 11 or _is_at_bridge(at):
			continue
		if index % 4:
			_add_tree(at, size)
		else:
			Shapes.ball(self, Color("8d9299"), at, Vector3(2.2, 2.4, 1.7) * size, 5).rotate_y(index)
	var tent := ground(-7, 9)
	Shapes.cone(self, Color("f0e0bd"), tent + Vector3(0, 1.2, 0), Vector3(3.8, 3.8, 3.8))
	Shapes.cone(self, Color("d9553f"), tent + Vector3(0, 2.6, 0), Vector3(1.3, 1.2, 1.3))


static func ground(x: float, z: float) -> Vector3:
	var hills := 3.2 + 1.7 * sin(x / 4.5 + 0.4) * cos(z / 5.5 - 0.4) + 0.4 * sin(x / 2.7 + z / 3.1)
	var mesa := 5 * smoothstep(8, 5, Vector2(x + 10, z + 10).length())
	var peak := 5 * smoothstep(14, 0, Vector2(x - 10, z + 13).length())
	return Vector3(x, lerpf(hills + mesa + peak, -2, smoothstep(21, RADIUS, Vector2(x, z).length())), z)


func _add_ground() -> void:
	var surface := SurfaceTool.new()
	surface.begin(Mesh.PRIMITIVE_TRIANGLES)
	for x in range(-RADIUS, RADIUS):
		for z in range(-RADIUS, RADIUS):
			_add_face(surface, ground(x, z), ground(x + 1, z), ground(x, z + 1))
			_add_face(surface, ground(x + 1, z), ground(x + 1, z + 1), ground(x, z + 1))
	Shapes.add(self, surface.commit(), Color.WHITE, Vector3.ZERO, Vector3.ONE).create_trimesh_collision()


func _add_face(surface: SurfaceTool, a: Vector3, b: Vector3, c: Vector3) -> void:
	if maxf(a.y, maxf(b.y, c.y)) < 0:
		return  # under water
	var normal := Plane(a, b, c).normal
	var grass := Color("3f8548").lerp(Color("a3c25c"), smoothstep(1, 6.5, a.y))
	var color := Color("e3d29b") if a.y < 0.8 else Color("8f8578") if normal.y < 0.7 else grass
	surface.set_color(color.darkened(_random.randf() * 0.06))
	surface.set_normal(normal)
	for corner: Vector3 in [a, b, c]:
		surface.add_vertex(corner)


func _add_bridge() -> void:
	var corners := [ground(-5, BRIDGE.z), BRIDGE + Vector3.LEFT * 5, BRIDGE + Vector3.RIGHT * 5, ground(15, BRIDGE.z)]
	for index in 3:
		var along: Vector3 = corners[index + 1] - corners[index]
		var span := Node3D.new()
		span.position = corners[index] + along / 2
		span.rotation.z = atan2(along.y, along.x)
		add_child(span)
		Shapes.box(span, Color("b9854f"), Vector3.DOWN * 0.1, Vector3(along.length(), 0.2, 3.2)).create_trimesh_collision()
		for side: float in [-1.55, 1.55]:
			Shapes.box(span, Color("8a5a33"), Vector3(0, 0.8, side), Vector3(along.length(), 0.1, 0.1))
			for post in range(-2, 3):
				Shapes.box(span, Color("8a5a33"), Vector3(post * along.length() / 4.1, 0.4, side), Vector3(0.1, 0.8, 0.1))
			if index:
				Shapes.box(self, Color("6b4a32"), corners[index] + Vector3(0, -2.1, side), Vector3(0.3, 4, 0.3))


func _is_at_bridge(at: Vector3) -> bool:
	return absf(at.x - BRIDGE.x) < 13 and at.z > BRIDGE.z - 4


func _add_tree(at: Vector3, size: float) -> void:
	Shapes.cone(self, Color("6b4a32"), at, Vector3(0.5, 3, 0.5) * size, 0.7)
	var color := Color("24604a").lerp(Color("4c8a45"), _random.randf())
	for tier in 3:
		var width := 2.5 - 0.6 * tier
		Shapes.cone(self, color, at + Vector3.UP * (2 + 0.85 * tier) * size, Vector3(width, 1.7, width) * size)
