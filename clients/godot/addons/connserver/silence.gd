extends RefCounted
## Detects a dead connection from the gateway's silence. Times are in milliseconds.

const Constants := preload("constants.gd")
const RoundTrip := preload("round_trip.gd")
const PATIENT_MS := 10000
const CHECKS := 3  # silent checks before failing over; the earlier ones send a ping

var gateways := 1
var keepalive_ms := 30000
## Gateways abandoned for silence since the client last caught up with one.
var abandoned := 0
## When the last message other than a heartbeat arrived.
var last_traffic_at := 0
var round_trip := RoundTrip.new()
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
	_limit = maxi(_limit, CHECKS * round_trip.ms)
	if abandoned >= gateways:  # if every gateway timed out, the network may be slow
		_limit = maxi(_limit, PATIENT_MS)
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
## [param upload_bytes]: how much may have to arrive before the gateway notices an upload.
func check(now: int, upload_bytes: int) -> String:
	_checks += 1
	var step_ms := _limit / CHECKS
	_check_at = now + step_ms
	if _checks < CHECKS:
		return ""
	var waited_s := (_checks - (CHECKS - 1)) * step_ms / 1000.0
	if upload_bytes > waited_s * Constants.UPLOAD_BYTES_PER_S:
		return ""
	abandoned += 1
	return "no answer for %s s" % snappedf(_checks * step_ms / 1000.0, 0.1)
