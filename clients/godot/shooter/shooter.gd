extends Node2D
## Plays the game that `cs-cluster new --template shooter` creates: predicts the player's own ship,
## and interpolates everything else. Arrow keys steer, the mouse aims, and its button or space fires.

const Rules := preload("rules.gd")
const TRACER_S := 0.15
const GRID := 100
const OWN_COLOR := Color("5fe3c0")
const OTHER_COLOR := Color("ff8a5c")

var arena: ConnServerRoom
var prediction: ConnServerPrediction
var ships := {}  # as they are drawn in this frame
var shots := {}

var _own_shot := {}
var _since_shot_s := INF

@onready var client: ConnServerClient = $Client  # its gateways are in the inspector


func _ready() -> void:
	set_process(false)
	client.ended.connect(func(_error: String, reason: String) -> void: _stop(reason))
	client.waiting.connect(_show_place)
	var opened := await client.open("Godot %d" % randi_range(100, 999))
	if opened.error:
		return
	arena = await client.join("arena")
	if arena.error:
		return _stop(arena.reason)
	arena.left.connect(func(why: String) -> void: _stop("No longer in the arena: " + why))
	# The library sends the controls HZ times a second, applies each input at once with Rules.step,
	# and corrects the result whenever the server's state arrives.
	var options := {read = read_controls, hz = Rules.HZ, fields = ["x", "y"]}
	prediction = arena.predict("ships", "arena.move", Rules.step, options)
	set_process(true)


func read_controls() -> Dictionary:
	return {
		dx = Input.get_axis("ui_left", "ui_right"),
		dy = Input.get_axis("ui_up", "ui_down"),
		angle = aim(),
	}


func aim() -> float:
	return $Camera.position.angle_to_point(get_global_mouse_position())


func is_firing() -> bool:
	return Input.is_action_pressed("ui_accept") or Input.is_mouse_button_pressed(MOUSE_BUTTON_LEFT)


func _process(delta: float) -> void:
	var own: Variant = prediction.update()
	ships = arena.smooth("ships", {angle = TAU}, ["x", "y"])
	shots = arena.smooth("shots", {}, [])
	ships.erase(arena.key)  # the server's view of this player's ship and shot is a round trip old
	shots.erase(arena.key)
	_since_shot_s += delta
	if own:
		if _since_shot_s >= Rules.RELOAD_S and is_firing():
			fire(own.angle)
		ships[arena.key] = own
		$Camera.position = Rules.position_of(own)
	if _since_shot_s < TRACER_S:
		shots[arena.key] = _own_shot
	%Status.text = _status()
	queue_redraw()


## The input carries the time at which `ships` is drawn, and the server rewinds the targets to it.
func fire(angle: float) -> void:
	if arena.input("arena.fire", {angle = angle}):
		_own_shot = Rules.trace(prediction.state, angle, ships)
		_since_shot_s = 0


func _draw() -> void:
	for line in range(0, int(Rules.SIZE) + 1, GRID):
		draw_line(Vector2(line, 0), Vector2(line, Rules.SIZE), Color(1, 1, 1, 0.08))
		draw_line(Vector2(0, line), Vector2(Rules.SIZE, line), Color(1, 1, 1, 0.08))
	for shot: Dictionary in shots.values():
		var from := Rules.position_of(shot)
		var to: Vector2 = from + Vector2.from_angle(shot.angle) * shot.length
		draw_line(from, to, Color.GOLD if shot.hit else Color.GRAY, 3, true)
	for key: String in ships:
		var ship: Dictionary = ships[key]
		var center := Rules.position_of(ship)
		var color := OWN_COLOR if key == arena.key else OTHER_COLOR
		var hull := PackedVector2Array([Vector2(1, 0), Vector2(-0.7, 0.7), Vector2(-0.7, -0.7)])
		var placement := Transform2D(ship.angle, Vector2.ONE * Rules.RADIUS, 0, center)
		draw_colored_polygon(placement * hull, color)
		for point in int(ship.hp):
			draw_circle(center + Vector2(10 * point - 10, -Rules.RADIUS - 10), 3, color)


func _status() -> String:
	if client.state != ConnServerClient.State.READY:
		return "Reconnecting …"
	if not arena.key in ships:
		return "Respawning …"
	return "Score: %d    Round trip: %d ms" % [arena.shared.scores[arena.key], client.rtt * 1000]


func _show_place(place: int) -> void:
	%Status.text = "You are number %d in line." % place if place else "The server is busy …"


func _stop(reason: String) -> void:
	set_process(false)
	%Status.text = reason
