extends RefCounted
## The round trip that the silence timeout allows for; see "Slow lines" in docs/reference/protocol.md.
## Times are in milliseconds.

const Constants := preload("constants.gd")

## It rises at once and falls slowly, because a congested line is fast now and then.
var ms := 0
## When the unanswered pings of this connection were sent.
var pings: Array[int] = []

var _measured_at := 0


func measure(sample_ms: float, now: int) -> void:
	var decayed := ms - Constants.RTT_DECAY * (now - _measured_at)
	ms = roundi(minf(maxf(sample_ms, decayed), 1000 * Constants.MAX_RTT_S))
	_measured_at = now


func ping_answered(now: int) -> void:
	if pings:
		measure(now - pings.pop_front(), now)


## Whether to find out if a slow line has recovered. In a busy room, no silence causes a ping.
func needs_ping(now: int) -> bool:
	if pings or ms <= 1000 * Constants.SLOW_RTT_S:
		return false
	return now - _measured_at >= 1000 * Constants.REMEASURE_S
