extends RefCounted
## Loads the chunks around the avatar, and keeps the most recently needed ones; see
## docs/reference/netcode.md, "Chunks". A chunk's key is its position in chunks, with the version of
## its map as z. An editable map has an instance of its own, which frames fill.

signal loaded(digest: String, area: Rect2i)

const Constants := preload("constants.gd")
const SIDE := Constants.CHUNK_TILES

var _client: ConnServerClient
var _method: String
var _digests: Array[String] = []
var _cached: Dictionary[Vector3i, Chunk] = {}  # the least recently needed first
var _loading: Array[Vector3i] = []
var _retry_at := -INF


func _init(client: ConnServerClient, world_name: String) -> void:
	_client = client
	_method = world_name + ".chunk"


## The number that stands for a map's digest in keys.
func version_of(digest: String) -> int:
	if not digest in _digests:
		_digests.append(digest)
	return _digests.find(digest)


## The chunk that has this tile; null if it is not loaded.
func at(version: int, cell: Vector2i) -> Chunk:
	return _cached.get(_key(version, cell))


## Forgets the requests of a connection that has ended.
func restart() -> void:
	_loading.clear()


## Forgets the chunks of an editable map that are outside a frame's `window`.
func keep_window(window: Array) -> void:
	for key: Vector3i in _cached.keys():
		if key.x < window[0] or key.y < window[1] or key.x > window[2] or key.y > window[3]:
			_cached.erase(key)


## Applies an item of a frame's `tiles`. Returns false for a tile whose chunk has yet to arrive.
func apply_patch(patch: Array) -> bool:
	var cell := Vector2i(patch[0], patch[1])
	var key := _key(0, cell)
	if patch[2] == SIDE:
		_cached[key] = Chunk.new(patch[3], patch[4])
	elif key in _cached:
		_cached[key].set_tile(cell, patch[3], patch[4])
	return key in _cached


func load_around(map: ConnServerWorldMap, center: Vector2, sight: float) -> void:
	center *= map.resolution
	sight *= map.resolution
	var radius := clampf(2 * sight, Constants.CHUNK_REACH_TILES, Constants.MAX_CHUNK_REACH_TILES)
	var reach := Vector2.ONE * radius
	var first := _key(map._version, Vector2i(center - reach).maxi(0))
	var last := _key(map._version, Vector2i(center + reach).min(map.size - Vector2i.ONE))
	var missing: Array[Vector3i] = []
	for y in range(first.y, last.y + 1):
		for x in range(first.x, last.x + 1):
			var key := Vector3i(x, y, map._version)
			var chunk: Chunk = _cached.get(key)
			if _cached.erase(key):
				_cached[key] = chunk
			elif not key in _loading:
				missing.append(key)
	if ConnServerShared.clock.call() < _retry_at:
		return
	missing.sort_custom(_is_nearer.bind(center))
	for key: Vector3i in missing.slice(0, Constants.CHUNKS_IN_FLIGHT - _loading.size()):
		_loading.append(key)
		var request := {msg = _method, map = map.name, x = key.x, y = key.y}
		_client._link.request(request, _answered.bind(key))


func _answered(reply: Dictionary, key: Vector3i) -> void:
	_loading.erase(key)
	# During a reload, the group that answers can have another version of the map than the zone.
	if reply.get("digest") != _digests[key.z]:
		_retry_at = ConnServerShared.clock.call() + Constants.CHUNK_RETRY_S
		return
	_cached[key] = Chunk.new(reply.solid, reply.layers)
	if _cached.size() > Constants.MAX_CHUNKS:
		_cached.erase(_cached.keys()[0])
	loaded.emit(reply.digest, _area(key))


func _is_nearer(one: Vector3i, other: Vector3i, center: Vector2) -> bool:
	return center.distance_to(_area(one).get_center()) < center.distance_to(_area(other).get_center())


static func _key(version: int, cell: Vector2i) -> Vector3i:
	@warning_ignore("integer_division")
	return Vector3i(cell.x / SIDE, cell.y / SIDE, version)


static func _area(key: Vector3i) -> Rect2i:
	return Rect2i(key.x * SIDE, key.y * SIDE, SIDE, SIDE)


class Chunk:
	extends RefCounted

	var _solid: PackedInt64Array  # a bit mask for each row, floor by floor
	var _tiles := PackedInt64Array()  # layer by layer, and row by row

	func _init(solid: Array, layers: Array) -> void:
		_solid = PackedInt64Array(solid)
		for runs: Array in layers:
			for index in range(0, runs.size(), 2):
				var run := PackedInt64Array()
				run.resize(int(runs[index + 1]))
				run.fill(int(runs[index]))
				_tiles.append_array(run)

	func set_tile(cell: Vector2i, solid: Array, layers: Array) -> void:
		var inner := cell % SIDE
		for number in solid.size():
			var row := number * SIDE + inner.y
			_solid[row] = _solid[row] & ~(1 << inner.x) | int(solid[number]) << inner.x
		for layer in layers.size():
			_tiles[(layer * SIDE + inner.y) * SIDE + inner.x] = int(layers[layer][0])

	func is_solid(cell: Vector2i, number: int) -> bool:
		var row := number * SIDE + cell.y % SIDE
		return row < _solid.size() and (_solid[row] >> (cell.x % SIDE)) & 1 == 1

	func tile(layer: int, cell: Vector2i) -> int:
		return _tiles[(layer * SIDE + cell.y % SIDE) * SIDE + cell.x % SIDE]
