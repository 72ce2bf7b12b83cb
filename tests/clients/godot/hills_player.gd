extends SceneTree
## Plays the 3D sample with two clients, and prints what the first one has drawn.
## Arguments: a gateway's address, and optionally the path of a screenshot, which needs a display.

const Island := preload("res://hills/island.gd")

var _sample: Node3D
var _heights := []  # of the figures above the visible ground


func _initialize() -> void:
	var arguments := OS.get_cmdline_user_args()
	RenderingServer.render_loop_enabled = false  # without a GPU, drawing would slow down the game
	_sample = load("res://hills/hills.tscn").instantiate()
	_sample.user = "Ann"
	_sample.get_node("Client").gateways = arguments.slice(0, 1)
	root.add_child(_sample)
	var client := ConnServerClient.new()
	client.gateways = arguments.slice(0, 1)
	root.add_child(client)
	await process_frame
	await client.open("Ben")
	var ben := await client.join_world("hills")
	while _sample.figures.size() < 3 or _sample.figures.values().any(_is_under_water):
		await process_frame
	process_frame.connect(_measure)

	var me: ConnServerEntity = _sample.world.me
	Input.action_press("ui_right")
	while me.scene_position.x < -3:
		await process_frame
	Input.action_release("ui_right")
	while me.moving:
		await process_frame
	var goal := Island.ground(-1, 10)
	var click := InputEventMouseButton.new()
	click.position = _sample.camera.unproject_position(goal)
	click.button_index = MOUSE_BUTTON_LEFT
	click.pressed = true
	root.push_input(click, true)
	while me.scene_position.distance_to(goal) > 0.5:
		await process_frame
	ben.walk_to(Island.ground(3.5, 5))
	while _sample.world.entities[ben.me.id].fields.hp + me.fields.hp == 200:
		await process_frame
	process_frame.disconnect(_measure)

	var below := Island.ground(Island.BRIDGE.x, Island.BRIDGE.z)
	var other: ConnServerEntity = _sample.world.entities[ben.me.id]
	while other.scene_position.distance_to(Island.BRIDGE) > 0.4 or me.scene_position.distance_to(below) > 0.4:
		ben.walk_to(Island.BRIDGE)  # again and again, because the troll can send them back to the start
		_sample.world.walk_to(below)
		await create_timer(0.5).timeout
	var above := other.scene_position - me.scene_position
	if arguments.size() > 1:
		RenderingServer.force_draw()
		root.get_texture().get_image().save_jpg(arguments[1], 0.85)
	var names: Array = _sample.world.entities.values().map(func(each): return each.fields.name)
	print(JSON.stringify({names = names, lowest = _heights.min(), highest = _heights.max(), above = above.y}))
	quit()


func _is_under_water(figure: Node3D) -> bool:
	return figure.position.y <= 0


func _measure() -> void:
	for figure: Node3D in _sample.figures.values():
		_heights.append(figure.position.y - Island.ground(figure.position.x, figure.position.z).y)
