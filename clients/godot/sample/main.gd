extends Control
## Plays the game that `cs-cluster new` makes, in one match with its players in browsers.

const ANIMALS := ["Otter", "Heron", "Lynx", "Newt", "Wren", "Ibex", "Koala", "Moth"]

@onready var client: ConnServerClient = $Client  # its gateways are in the inspector


func _ready() -> void:
	client.ended.connect(
		func(_error: String, reason: String) -> void: say("No connection", reason, "Connect")
	)
	client.waiting.connect(show_place)
	enter()


func enter() -> void:
	say("Connecting …", "", "")
	var opened := await client.open("%s %d" % [ANIMALS.pick_random(), randi_range(100, 999)])
	if not opened.error:
		say("Collect the most gems", "Point at the place where you want to go.", "Play")


func show_place(place: int) -> void:
	if place:
		say("The game is full", "You are number %d in line." % place, "")


func play() -> void:
	if client.state == ConnServerClient.State.CLOSED:
		return enter()
	say("Waiting for other players …", "Bots take the free places after five seconds.", "")
	var room := await client.join("match")
	if room.error:
		return say("That did not work", room.reason, "Try again")
	$Field.client = client
	$Field.room = room
	room.on(
		"ends", func(_key: Variant, ends: float, _old: Variant) -> void: %Panel.visible = not ends
	)
	await room.left
	var own: Dictionary = room.shared.players[room.key]
	var best := own
	for player: Dictionary in room.shared.players.values():
		if player.gems > best.gems:
			best = player
	var title: String = "You have won!" if best == own else best.name + " has won"
	say(title, "You have collected %d gems." % own.gems, "Play again")


func say(title: String, hint: String, button: String) -> void:
	%Title.text = title
	%Hint.text = hint
	%Hint.visible = hint != ""
	%Play.text = button
	%Play.visible = button != ""
	%Panel.show()
