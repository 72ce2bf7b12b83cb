extends RefCounted
## The server times at which a world is drawn; see docs/reference/netcode.md, "Worlds". They advance
## once per frame, so that the camera and the sprites agree about where an entity is.

const Constants := preload("constants.gd")
const Timeline := preload("timeline.gd")

## The world's tick rate.
var hz := 0.0
## When the avatar is drawn.
var time := 0.0
## When the other entities are drawn.
var render_time := 0.0

var _delay := NAN
var _eased_at := 0.0


func advance(client: ConnServerClient) -> void:
	var now: float = ConnServerShared.clock.call()
	var one_way := client.rtt / 2
	var goal := one_way + minf(one_way, Constants.MAX_STEER_DELAY_S) + Constants.DELAY_TICKS / hz
	_delay = goal if is_nan(_delay) else Timeline.ease_toward(_delay, goal, now - _eased_at)
	_eased_at = now
	time = client._link.clock.read(now)
	render_time = time - _delay
