extends RefCounted
## Detects a dead connection from the gateway's silence. Times are in milliseconds.

const Constants := preload("constants.gd")
const PATIENT_MS := 10000
const CHECKS := 3  # silent checks before failing over; the earlier ones send a ping

var gateways := 1
var keepalive_ms := 30000
## Gateways abandoned for silence since the client last caught up with one.
var abandoned := 0
## When the last message other than a heartbeat arrived.
var last_traffic_at := 0
var latest_rtt_ms := 0
## Whether the gateway has sent `login.waiting` for the pending login or resume.
var is_in_line := false

var _limit := Constants.SILENCE_MS
var _check_at := 0
var _checks := 0  # silent checks since the last message


## Records activity, and schedules the next check. [param is_live]: in a real-time room, so the
## timeout is shorter. [param is_idle]: no reply is pending, so the check is delayed by the time
## that the client has been idle, up to the keepalive interval.
func heard(now: int, is_live: bool, is_idle: bool) -> void:
	_limit = Constants.LIVE_SILENCE_MS if is_live else Constants.SILENCE_MS
	# On a slow line, each check waits for a round trip, or no ping could be answered in time.
	_limit = clampi(CHECKS * latest_rtt_ms, _limit, PATIENT_MS)
	if abandoned >= gateways:  # if every gateway timed out, the network may be slow
		_limit = PATIENT_MS
	if is_in_line:
		_limit = Constants.LINE_SILENCE_MS
	_checks = 0
	_check_at = now + _limit / CHECKS
	if is_idle and not is_live:
		_check_at += mini(Constants.SILENCE_MS + now - last_traffic_at, keepalive_ms)


## Brings the next check forward, because a reply is pending or the connection may be dead.
func check_soon(now: int) -> void:
	_check_at = mini(_check_at, now + _limit / CHECKS)


func has_timed_out() -> bool:
	return _checks >= CHECKS


func is_due(now: int) -> bool:
	return now >= _check_at


## Counts a silent check. Returns why to abandon the gateway, or an empty string to ping it. Checks
## are counted instead of elapsed time, because the engine may have been paused.
func check(now: int) -> String:
	_checks += 1
	_check_at = now + _limit / CHECKS
	if _checks < CHECKS:
		return ""
	abandoned += 1
	return "no answer for %s s" % (_limit / 1000.0)
