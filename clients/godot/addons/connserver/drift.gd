extends RefCounted
## Warns when the client's step function and the server's disagree; see docs/reference/netcode.md,
## "Drift warning".

const Constants := preload("constants.gd")
const Mixer := preload("mixer.gd")
const WARNING := (
	"prediction of %s drifts: after the same %s inputs, the step function gives %s and the server "
	+ "%s. Make both do the same arithmetic. Usual causes: fmod or %% of a negative number (Python's "
	+ "%% is fposmod), division of two integers, different constants, or movement in the server's tick."
)

var has_warned := false

var _method: String
var _scores := {}  # path → for how many seconds that number has differed
var _wraps := {}  # path → the error when that number last fell below zero


func _init(method: String) -> void:
	_method = method


## In [param seconds], the same inputs took [param old] to [param expected] on the client, and to
## [param actual] on the server.
func compare(old: Variant, expected: Variant, actual: Variant, seconds: float, path: String) -> void:
	if has_warned:
		return
	if old is Dictionary and expected is Dictionary and actual is Dictionary:
		for name: String in expected:
			compare(old.get(name), expected[name], actual.get(name), seconds, path + "." + name)
	elif old is Array and expected is Array and actual is Array:
		for index: int in [old.size(), expected.size(), actual.size()].min():
			compare(old[index], expected[index], actual[index], seconds, "%s.%d" % [path, index])
	# A number that the step has not changed is the server's business, such as hit points.
	elif [old, expected, actual].all(Mixer.is_number) and expected != old:
		_compare_numbers(old, expected, actual, seconds, path)


func _compare_numbers(old: float, expected: float, actual: float, seconds: float, path: String) -> void:
	var error := actual - expected
	var tolerance := Constants.DRIFT_TOLERANCE * maxf(1, maxf(absf(old), absf(actual)))
	var differs := not absf(error) <= tolerance  # also if the step has produced NaN
	var change := seconds if differs else -Constants.DRIFT_RECOVERY * seconds
	var score := maxf(0, _scores.get(path, 0.0) + change)
	_scores[path] = score
	# A remainder differs only when a number falls below zero, but always by the same amount.
	var wraps := differs and old >= 0 and expected < 0 and actual > 0
	if score > Constants.DRIFT_S or (wraps and absf(error - _wraps.get(path, INF)) <= tolerance):
		has_warned = true
		push_warning(WARNING % [path, _method, expected, actual])
	if wraps:
		_wraps[path] = error
