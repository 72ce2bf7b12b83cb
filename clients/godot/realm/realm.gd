extends Node2D
## Plays the game that `cs-cluster new --template world` creates. The arrow keys or a click walk,
## Space hits the nearest monster, and loot is picked up in passing.

const Figure := preload("figure.gd")
const Terrain := preload("terrain.gd")
const REACH := 1.5  # less than the server allows, because it sees slightly different positions
const ACT_S := 0.2

var world: ConnServerWorld
var figures: Dictionary[String, Figure] = {}

var _since_act_s := INF

@onready var client: ConnServerClient = $Client  # its gateways are in the inspector


func _ready() -> void:
	set_process(false)
	client.ended.connect(func(_error: String, reason: String) -> void: _stop(reason))
	client.waiting.connect(_show_place)
	var opened := await client.open()
	if opened.error:
		return
	world = await client.join_world("realm")
	if world.error:
		return _stop(world.reason)
	world.map_changed.connect($Terrain.show_map)
	world.chunk_loaded.connect($Terrain.show_chunk)
	world.entity_entered.connect(_on_entered)
	world.entity_changed.connect(_on_changed)
	world.entity_left.connect(_on_left)
	world.event_received.connect(_on_event)
	world.left.connect(func(why: String) -> void: _stop("No longer in the world: " + why))
	%Chat.text_submitted.connect(say)
	set_process(true)


func _process(delta: float) -> void:
	var is_typing: bool = %Chat.has_focus()
	world.steer(Vector2.ZERO if is_typing else Input.get_vector("ui_left", "ui_right", "ui_up", "ui_down"))
	$Camera.position = world.me.position * Terrain.TILE
	_since_act_s += delta
	if _since_act_s < ACT_S:
		return
	var monster := _within_reach("monster")
	var loot := _within_reach("loot")
	if monster and Input.is_action_pressed("ui_accept") and not is_typing:
		_since_act_s = 0
		world.input("realm.hit", {target = monster.id})
	elif loot:
		_since_act_s = 0
		world.call_method("realm.take", {loot = loot.id})  # it fails if another hero was faster


func _unhandled_input(event: InputEvent) -> void:
	if is_processing() and event is InputEventMouseButton and event.pressed:
		if event.button_index == MOUSE_BUTTON_LEFT:
			%Chat.release_focus()
			world.walk_to(get_global_mouse_position() / Terrain.TILE)


func say(text: String) -> void:
	%Chat.clear()
	%Chat.release_focus()
	if text:
		var reply := await world.call_method("realm.say", {text = text})
		if reply.error:
			figures[world.me.id].show_text(reply.reason, Color.SALMON, 3)


## The nearest entity of this kind within reach, or null.
func _within_reach(kind: String) -> ConnServerEntity:
	var nearest: ConnServerEntity
	var shortest := REACH
	for entity: ConnServerEntity in world.entities.values():
		if entity.kind == kind and entity.position.distance_to(world.me.position) < shortest:
			nearest = entity
			shortest = entity.position.distance_to(world.me.position)
	return nearest


func _on_entered(entity: ConnServerEntity) -> void:
	figures[entity.id] = Figure.new(entity, entity == world.me)
	$Figures.add_child(figures[entity.id])
	_on_changed(entity)


func _on_changed(entity: ConnServerEntity) -> void:
	figures[entity.id].queue_redraw()
	if entity == world.me:
		var fields := entity.fields
		%Status.text = "%d / %d hp, %d gold" % [fields.hp, fields.max_hp, fields.bag.get("gold", 0)]


func _on_left(entity: ConnServerEntity) -> void:
	figures[entity.id].queue_free()
	figures.erase(entity.id)


func _on_event(event: String, entity_id: String, _position: Vector2, fields: Dictionary) -> void:
	if not entity_id in figures:
		return
	if event == "said":
		figures[entity_id].show_text(fields.text, Color.WHITE, 6)
	elif event == "hurt":
		figures[entity_id].show_text("-%d" % fields.damage, Color.SALMON, 0.6)


func _show_place(place: int) -> void:
	%Status.text = "You are number %d in line." % place if place else "The server is busy …"


func _stop(why: String) -> void:
	set_process(false)
	%Status.text = why
