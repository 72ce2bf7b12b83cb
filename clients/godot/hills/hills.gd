extends Node3D
## Plays the 3D game in the directory `plugin`. The arrow keys or a click walk, and dragging with the right
## mouse button turns the camera.

const Figure := preload("figure.gd")
const CAMERA_OFFSET := Vector3(0, 7, 12)
const TURN_PER_PIXEL := 0.005

## Under `cs-cluster dev`, any name can log in.
@export var user := ""

var world: ConnServerWorld
var figures: Dictionary[String, Figure] = {}
var focus := Vector3(0, 5, 16)  # the point that the camera circles

@onready var client: ConnServerClient = $Client  # its gateways are in the inspector
@onready var camera: Camera3D = $Camera


func _ready() -> void:
	set_process(false)
	client.ended.connect(func(_error: String, reason: String) -> void: _stop(reason))
	client.waiting.connect(_show_place)
	var opened := await client.open(user if user else "hiker-%d" % randi_range(100, 999))
	if opened.error:
		return
	world = await client.join_world("hills")
	if world.error:
		return _stop(world.reason)
	world.entity_entered.connect(_on_entered)
	world.entity_left.connect(_on_left)
	world.left.connect(func(why: String) -> void: _stop("No longer in the world: " + why))
	$Status.text = "Click or use the arrow keys to walk, and right-drag to look around. The tent heals."
	set_process(true)


func _process(delta: float) -> void:
	var stick := Input.get_vector("ui_left", "ui_right", "ui_up", "ui_down")
	world.steer(stick.rotated(-camera.rotation.y))  # along x and z, so that up leads away from the camera
	focus = focus.lerp(world.me.scene_position, 1 - exp(-6 * delta))
	camera.position = focus + CAMERA_OFFSET.rotated(Vector3.UP, camera.rotation.y)


func _unhandled_input(event: InputEvent) -> void:
	if is_processing() and event is InputEventMouseMotion and event.button_mask & MOUSE_BUTTON_MASK_RIGHT:
		camera.rotation.y -= event.relative.x * TURN_PER_PIXEL
	elif is_processing() and event is InputEventMouseButton and event.pressed:
		var end := camera.project_position(event.position, 200)
		var ray := PhysicsRayQueryParameters3D.create(camera.position, end)
		var hit := get_world_3d().direct_space_state.intersect_ray(ray)
		if hit and event.button_index == MOUSE_BUTTON_LEFT:
			world.walk_to(hit.position)


func _on_entered(entity: ConnServerEntity) -> void:
	figures[entity.id] = Figure.new(entity, entity == world.me)
	add_child(figures[entity.id])


func _on_left(entity: ConnServerEntity) -> void:
	figures[entity.id].queue_free()
	figures.erase(entity.id)


func _show_place(place: int) -> void:
	if place:
		$Status.text = "You are number %d in line." % place


func _stop(why: String) -> void:
	set_process(false)
	$Status.text = why
