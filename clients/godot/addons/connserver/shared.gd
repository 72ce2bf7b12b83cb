class_name ConnServerShared
extends RefCounted
## State sync: the client's copy of the shared state of a room, the user or the game.

## An entry has changed. [param key] is the entry's key if the field is a map, else null; [param
## value] or [param old] is null if there is none. The items of their arrays are read-only.
signal changed(field: String, key: Variant, value: Variant, old: Variant)

const Smoother := preload("smoother.gd")
const Timeline := preload("timeline.gd")

## The steady local clock that interpolation and prediction use, in seconds.
static var clock := func() -> float: return Time.get_ticks_usec() / 1e6

## The shared fields by name, kept up to date automatically. Do not modify it, or keep references to
## nested values.
var shared := {}
## The server's timestamp of the newest update, in Unix seconds; 0 before the first one.
var time: float:
	get:
		return _timeline.time
## The time on the cluster's clock that [method smooth] is drawing; 0 until there is a [member time].
var render_time: float:
	get:
		return _timeline.read(clock.call()) if _timeline.time else 0.0

var _deferred: Array[Callable]  # signal emissions, deferred until a message is handled
var _subscriptions := []  # of `on`: [the application's function, its listener]
var _smoothers := {}
var _timeline := Timeline.new()


func _init(deferred: Array[Callable]) -> void:
	_deferred = deferred


## Calls [param tell] with the key, value and old value of each entry of a field, immediately and on
## every change. To unsubscribe, disconnect the returned function from [signal changed]. Freeing the
## object of [param tell] also ends the subscription.
func on(field: String, tell: Callable) -> Callable:
	var listener := func(changed_field: String, key: Variant, value: Variant, old: Variant) -> void:
		if changed_field == field and tell.is_valid():
			tell.call(key, value, old)
	_subscriptions = _subscriptions.filter(_keep_subscription)
	_subscriptions.append([tell, listener])
	changed.connect(listener)
	for place: Array in _places({field: shared[field]}) if field in shared else []:
		tell.call(place[1], _snapshot(_at(shared, place)), null)
	return listener


## The entries of a field, interpolated at [member render_time]. [param angles]: names of numbers that
## are angles, with the size of a full turn, such as [code]{heading = TAU}[/code]. [param fields]: an
## Array with the other properties to interpolate. By default, whole numbers beside a position, such
## as hit points, are left alone. [param snap]: an entry that moves further than this in one update has
## teleported. By default, teleports are guessed from the entry's speed.
func smooth(field: String, angles := {}, fields: Variant = null, snap: Variant = null) -> Dictionary:
	var now: float = clock.call()
	var drawn_at := _timeline.read(now)
	var is_new := not field in _smoothers
	if is_new:
		_smoothers[field] = Smoother.new(field)
	var smoother: Smoother = _smoothers[field]
	smoother.mixer.configure(angles, fields)
	if snap != null:
		smoother.pace.snap = snap
	if is_new and shared.get(field) is Dictionary:
		var timing := Timeline.Timing.new()
		timing.now = now
		timing.render_time = drawn_at
		smoother.begin(timing)
		for key: String in shared[field]:
			smoother.change(key, _copy(shared[field][key]))
	return smoother.draw(drawn_at, now)


## Applies a [code]room.shared[/code] or [code]session.shared[/code] message, and notifies listeners
## of what changed.
func _change(message: Dictionary, is_volatile := false) -> Timeline.Timing:
	var is_full: bool = message.get("all", false)
	var gone: Array = message.get("gone", [])
	var replaces_fields := gone.any(func(path: Array) -> bool: return path.size() == 1)
	var timing := _timeline.receive(
		message.get("t", 0.0), clock.call(), is_full, is_volatile, replaces_fields
	)
	var updated: Dictionary = message.get("set", {})
	var splices: Array = message.get("splice", [])
	if is_full:
		gone = _places(shared)
	var before := {}
	if _smoothers or changed.get_connections():
		for place: Array in (
			_places(updated)
			+ _touched(gone)
			+ _touched(splices.map(func(splice: Array) -> Array: return splice[0]))
		):
			if place not in before:
				before[place] = _snapshot(_at(shared, place))
	for path: Array in gone:
		var names := path.filter(func(name: Variant) -> bool: return name != null)
		var holder: Variant = _at(shared, names.slice(0, -1))
		if holder is Dictionary:
			holder.erase(names[-1])
	_merge(shared, updated)
	# A whole state removes the fields that it lacks, unless it is empty because the plugin is
	# detached.
	if is_full and updated:
		for field: Variant in shared.keys():
			if field not in updated:
				shared.erase(field)
	for splice: Array in splices:
		var list: Variant = _at(shared, splice[0])
		if list is Array:
			var rest: Array = list.slice(int(splice[1]) + int(splice[2]))
			list.resize(int(splice[1]))
			list.append_array(_with_read_only_items(splice[3]))
			list.append_array(rest)
	for smoother: Smoother in _smoothers.values():
		smoother.begin(timing)
	for place: Array in before:
		var value: Variant = _snapshot(_at(shared, place))
		if _is_same(value, before[place]):
			continue
		if place[0] in _smoothers and place[1] != null:
			_smoothers[place[0]].change(place[1], _copy(value))
		_deferred.append(changed.emit.bind(place[0], place[1], value, before[place]))
	return timing


## Disconnects a subscription whose object was freed. Returns whether it is still connected.
func _keep_subscription(subscription: Array) -> bool:
	if not subscription[0].is_valid() and changed.is_connected(subscription[1]):
		changed.disconnect(subscription[1])
	return changed.is_connected(subscription[1])


## The entries that these paths may affect.
func _touched(paths: Array) -> Array:
	var entries := []
	for path: Array in paths:
		if path.size() > 1:
			entries.append([path[0], path[1]])
		elif path[0] in shared:
			entries.append_array(_places({path[0]: shared[path[0]]}))
	return entries


## Every map entry of a state as [field, key], and every other field as [field, null].
static func _places(state: Dictionary) -> Array:
	var entries := []
	for field: String in state:
		if state[field] is Dictionary:
			for key: String in state[field]:
				entries.append([field, key])
		else:
			entries.append([field, null])
	return entries


static func _at(state: Dictionary, path: Array) -> Variant:
	var value: Variant = state
	for name: Variant in path:
		if name != null:
			value = value.get(name) if value is Dictionary else null
	return value


## Deep-merges changed values into a map, in place.
static func _merge(into: Dictionary, updated: Dictionary) -> void:
	for name: String in updated:
		if updated[name] is Dictionary:
			if not into.get(name) is Dictionary:
				into[name] = {}
			_merge(into[name], updated[name])
		else:
			into[name] = _with_read_only_items(updated[name])


## A message replaces the items of a list, and never changes one, so snapshots can share them.
static func _with_read_only_items(value: Variant) -> Variant:
	return value.duplicate(true).map(_make_read_only) if value is Array else value


static func _make_read_only(value: Variant) -> Variant:
	if value is Dictionary or value is Array:
		for item: Variant in value.values() if value is Dictionary else value:
			_make_read_only(item)
		value.make_read_only()
	return value


## Copies the maps and lists of a value, but not the items of the lists.
static func _snapshot(value: Variant) -> Variant:
	if value is not Dictionary:
		return value.duplicate() if value is Array else value
	var copy: Dictionary = value.duplicate()
	for name: Variant in copy:
		if copy[name] is Dictionary or copy[name] is Array:
			copy[name] = _snapshot(copy[name])
	return copy


static func _copy(value: Variant) -> Variant:
	return value.duplicate(true) if value is Dictionary or value is Array else value


static func _is_same(value: Variant, other: Variant) -> bool:
	return typeof(value) == typeof(other) and value == other
