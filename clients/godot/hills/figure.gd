extends Node3D
## Draws a hiker or a troll. Its body faces +x.

const Shapes := preload("shapes.gd")
const MESH_LIFT := 0.15  # a baked navigation mesh floats above the ground

var _entity: ConnServerEntity
var _body := Node3D.new()
var _label := Label3D.new()


func _init(entity: ConnServerEntity, is_me: bool) -> void:
	_entity = entity
	var is_troll := entity.kind == "troll"
	var skin := Color("8a6fb8") if is_troll else Color("f5c9a0")
	var coat := skin if is_troll else Color("e8593c") if is_me else Color("3b82d9")
	Shapes.ball(_body, coat, Vector3(0, 0.75, 0), Vector3(0.65, 1, 0.75))
	Shapes.ball(_body, skin, Vector3(0.05, 1.4, 0), Vector3.ONE * 0.6)
	for side: int in [-1, 1]:
		Shapes.cone(_body, Color("3d3347"), Vector3(0, 0.15, side * 0.17), Vector3(0.22, 0.6, 0.22), 1)
		Shapes.ball(_body, coat.darkened(0.15), Vector3(0.05, 0.8, side * 0.42), Vector3(0.22, 0.6, 0.22))
		var eye := Color.GOLD if is_troll else Color.BLACK
		Shapes.ball(_body, eye, Vector3(0.3, 1.44, side * 0.12), Vector3.ONE * 0.11)
		if is_troll:
			Shapes.cone(_body, Color.IVORY, Vector3(0.05, 1.78, side * 0.2), Vector3(0.14, 0.4, 0.14))
	if is_troll:
		Shapes.cone(_body, Color("6b4a32"), Vector3(0.4, 0.9, 0.48), Vector3(0.09, 1, 0.09), 3).rotate_z(-0.7)
		_body.scale = Vector3(1.9, 1.5, 1.9)
	else:
		Shapes.cone(_body, coat, Vector3(0.05, 1.78, 0), Vector3(0.85, 0.4, 0.85))
		Shapes.ball(_body, Color("8a5a33"), Vector3(-0.35, 0.9, 0), Vector3(0.45, 0.65, 0.55))
	_label.position.y = 2.3 * _body.scale.y
	_label.billboard = BaseMaterial3D.BILLBOARD_ENABLED
	_label.pixel_size = 0.014
	add_child(_body)
	add_child(_label)


func _process(delta: float) -> void:
	position = _entity.scene_position + Vector3.DOWN * MESH_LIFT
	_body.rotation.y = rotate_toward(_body.rotation.y, -_entity.direction, 12 * delta)
	_body.position.y = 0.12 * absf(sin(Time.get_ticks_msec() / 90.0)) if _entity.moving else 0.0
	var hp: float = _entity.fields.get("hp", 100)
	_label.text = _entity.fields.name + (" (%d hp)" % hp if hp < 100 else "")
