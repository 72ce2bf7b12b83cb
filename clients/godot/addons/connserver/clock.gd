extends RefCounted
## The estimate of the server's clock; see docs/reference/netcode.md, "Clock". Times are in seconds.

const Constants := preload("constants.gd")

var rtt := 0.0
## Unix time minus this clock, which shows world time.
var unix_offset := 0.0

var _samples: Array[Array] = []  # [round trip, offset]
var _offset := INF
var _target := INF
var _slewed_at := 0.0
var _polled_at := -INF
var _poll_interval := Constants.CLOCK_FIRST_POLL_S


## Adds a sample: a request sent at [param sent_at] was answered with [param server_time].
func sample(sent_at: float, server_time: float, now: float) -> void:
	var round_trip := now - sent_at
	var offset := server_time + round_trip / 2 - now
	read(now)
	# The round trip cannot explain such a difference: a clock was set, or the device slept.
	if absf(offset - _target) > Constants.CLOCK_STEP_S + round_trip / 2:
		_samples.clear()
	_samples.append([round_trip, offset])
	if _samples.size() > Constants.CLOCK_SAMPLES:
		_samples.pop_front()
	var recent := _fastest_first(Constants.CLOCK_RTT_SAMPLES)
	rtt = recent[(recent.size() - 1) >> 1][0]
	_target = _fastest_first(Constants.CLOCK_SAMPLES)[0][1]
	if absf(_target - _offset) > Constants.CLOCK_STEP_S:
		_offset = _target
	_slewed_at = now


## Takes note of an update's timestamp. One from the future suggests that the server's clock has stepped.
func observe(server_time: float, now: float) -> void:
	if server_time - now - _target > Constants.CLOCK_STEP_S + maxf(0.0, unix_offset):
		_poll_interval = minf(_poll_interval, Constants.CLOCK_RECHECK_S)


## The server's time. Before the first sample, the device's own.
func read(now: float) -> float:
	if not _samples:
		return Time.get_unix_time_from_system()
	_offset = move_toward(_offset, _target, Constants.CLOCK_SLEW * (now - _slewed_at))
	_slewed_at = now
	return now + _offset


## Whether to request another sample now. If so, the caller must request it.
func poll(now: float) -> bool:
	if _samples.size() < Constants.CLOCK_SAMPLES:
		_poll_interval = Constants.CLOCK_FIRST_POLL_S
	if now - _polled_at < _poll_interval:
		return false
	_poll_interval = minf(2 * _poll_interval, Constants.CLOCK_POLL_S)
	_polled_at = now
	return true


## The last [param count] samples, sorted by round trip.
func _fastest_first(count: int) -> Array:
	var sorted := _samples.slice(maxi(0, _samples.size() - count))
	sorted.sort_custom(func(a: Array, b: Array) -> bool: return a[0] < b[0])
	return sorted
