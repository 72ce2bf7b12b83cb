extends RefCounted
## Arithmetic on the entries of a field; see docs/reference/netcode.md, "Mixing values".

const Constants := preload("constants.gd")
const NESTED := "smooth cannot move the maps nested in the entries of %s; %s"
const REMEDY := "share a flat map with shared(..., seen_by=...), or name them in `fields`"

var _field: String
var _fields: Variant  # the properties to interpolate; null to infer them
var _angles := {}  # name → the size of a full turn
var _continuous := {"x": true, "y": true, "z": true}  # and the properties that had a fraction
var _has_warned := false


func _init(field: String) -> void:
	_field = field


## The distance of a step at full speed, after a step of [param length].
static func usual_distance(usual: float, length: float) -> float:
	return maxf(length, usual + Constants.FORGET * (length - usual)) if length else usual


static func is_number(value: Variant) -> bool:
	return value is float or value is int


func configure(angles: Dictionary, fields: Variant) -> void:
	if fields != null:
		_fields = fields
	for name: Variant in angles:
		_angles[str(name)] = float(angles[name])


## Learns which properties of the field's entries are not always whole numbers.
func observe(entry: Variant) -> void:
	if entry is Dictionary:
		for name: String in entry:
			if not name in _continuous and _is_continuous(entry[name], name):
				_continuous[name] = true


## A copy of [param value], with weight * (to - from) added to each interpolated number.
func shift(value: Variant, from: Variant, to: Variant, weight: float) -> Variant:
	return _shift(value, from, to, weight, _angles.get(_field, 0.0), true)


func mix(from: Variant, to: Variant, part: float) -> Variant:
	return shift(from, from, to, part)


## The sum of the differences of all interpolated numbers except angles.
func distance(from: Variant, to: Variant) -> float:
	return _distance(from, to, _angles.get(_field, 0.0), true)


## How far an entry has moved: the distance of its coordinates, if it has any.
func travel(from: Variant, to: Variant) -> float:
	var position := {}
	if from is Dictionary:
		for name: String in ["x", "y", "z"]:
			if name in from:
				position[name] = from[name]
	return distance(from, to) if position.is_empty() else distance(position, to)


## Warns once if an entry is a map of maps that would move as entries, but does not as a whole.
func warn_if_nested(from: Variant, to: Variant, snap: float) -> void:
	if _has_warned or not (from is Dictionary and to is Dictionary):
		return
	var inner := 0.0
	for key: String in from:
		if not from[key] is Dictionary:
			return
		inner = maxf(inner, 0.0 if key in _angles else travel(from[key], to.get(key)))
	var whole := travel(from, to)
	_has_warned = inner > 0 and inner <= snap and (whole == 0 or whole > snap)
	if _has_warned:
		push_warning(NESTED % [_field, REMEDY])


func _is_continuous(value: Variant, name: String) -> bool:
	if name in _angles:
		return true
	if value is Dictionary or value is Array:
		for inner: Variant in value if value is Dictionary else value.size():
			if _is_continuous(value[inner], str(inner)):
				return true
	return value is float and value != floorf(value)


func _is_interpolated(entry: Dictionary, name: String) -> bool:
	if name in _angles:
		return true
	if _fields != null:
		return name in _fields
	return name in _continuous or not ("x" in entry or "y" in entry or "z" in entry)


## [param turn]: the size of a full turn if the value is an angle, otherwise 0.
func _shift(
	value: Variant, from: Variant, to: Variant, weight: float, turn: float, is_entry := false
) -> Variant:
	if is_number(value):
		var difference: float = to - from if is_number(from) and is_number(to) else 0.0
		if not turn:
			return value + difference * weight
		return fposmod(value + (difference - turn * floorf(difference / turn + 0.5)) * weight, turn)
	if value is Dictionary:
		var entries := {}
		var can_mix := from is Dictionary and to is Dictionary
		for name: String in value:
			var inner_turn: float = _angles.get(name, turn)
			if can_mix and (not is_entry or _is_interpolated(value, name)):
				entries[name] = _shift(value[name], from.get(name), to.get(name), weight, inner_turn)
			else:
				entries[name] = _shift(value[name], null, null, weight, inner_turn)
		return entries
	if value is Array:
		var items := []
		var common: int = mini(from.size(), to.size()) if from is Array and to is Array else 0
		for index: int in value.size():
			var inner_turn: float = _angles.get(str(index), turn)
			if index < common:
				items.append(_shift(value[index], from[index], to[index], weight, inner_turn))
			else:
				items.append(_shift(value[index], null, null, weight, inner_turn))
		return items
	return value


func _distance(from: Variant, to: Variant, turn: float, is_entry := false) -> float:
	if is_number(from) and is_number(to):
		return 0.0 if turn else absf(to - from)
	var sum := 0.0
	if from is Dictionary and to is Dictionary:
		for name: String in from:
			if not is_entry or _is_interpolated(from, name):
				sum += _distance(from[name], to.get(name), _angles.get(name, turn))
	elif from is Array and to is Array:
		for index in mini(from.size(), to.size()):
			sum += _distance(from[index], to[index], _angles.get(str(index), turn))
	return sum
