extends RefCounted
## Uses what `cs-cluster types` has written for tests/integration/typed_game.

const Game := preload("res://game.gd")


func run() -> Array:
	var state := {ends = 1.5, gems = [{x = 7.0, owner = null}], pawns = {ann = {x = 2.0, y = 3.0}}}
	var shared := Game.MatchSharedFields.new(state)
	var pawn := shared.pawns["ann"]
	state.ends = 2.5
	var client := Recorder.new()
	var game := Game.new(client)
	game.chat_answer(null)
	game.chat_answer(null, "no")
	var sent := client.sent
	client.free()
	return [shared.ends, shared.gems[0].x, pawn.x + pawn.y, pawn.hat, sent]


func play(client: ConnServerClient) -> void:
	var game := Game.new(client)
	var duel := await game.join_match("duel", "blue")
	duel.match_steer(1, 0)
	print(duel.input_match_steer(1, 0) + 1)
	game.chat_say("hi")
	var reply := await game.clan_promote(Game.RankEnum.LEADER, Game.ColorEnum.DARK_RED, Game.RightsEnum.KICK)
	print(Game.ClanPromoteResultFields.new(reply.result).result)
	print(duel.shared.ends + game.shared.coins + game.live_state.factor)
	var realm := await game.join_realm()
	for entity: ConnServerEntity in realm.world.entities.values():
		if realm.as_cave_troll(entity).hp < realm.own.gold + realm.state.wave:
			realm.input_realm_hit(entity.id)


class Recorder:
	extends ConnServerClient
	## Keeps the fields of calls.

	var sent: Array[Dictionary] = []

	func call_method(_method: String, fields := {}) -> ConnServerReply:
		sent.append(fields)
		return ConnServerReply.new()
