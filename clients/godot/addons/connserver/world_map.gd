class_name ConnServerWorldMap
extends RefCounted
## The map that the player's avatar is on. The chunks around the avatar load automatically.

const Chunks := preload("chunks.gd")
const Heights := preload("heights.gd")
## What [method tile] returns until the chunk has loaded.
const NOT_LOADED := -1

var name: String
## The name of the instance; empty for the shared copy of the map.
var instance: String
## A string that changes when a reload edits the map.
var digest: String
## Whether tiles can change. Only those near the avatar are then loaded.
var editable: bool
## The size in tiles.
var size: Vector2i
## The size of a tile in pixels.
var tile_size: Vector2i
## The names of the visible tile layers, from the bottom up.
var layers: PackedStringArray
## Dictionaries with [code]name[/code], [code]first_id[/code], [code]image[/code],
## [code]columns[/code], [code]tile_size[/code], [code]margin[/code] and [code]spacing[/code].
var tilesets: Array
## Tiles per unit of position: 1, except on a 3D map.
var resolution := 1
## The scene position of a 3D map's corner, below all its ground.
var origin := Vector3.ZERO
## How many floors a 3D map has above each other; 0 if none overlap.
var floors := 0

var _chunks: Chunks
var _version: int
var _has_heights: bool


func _init(description: Dictionary, chunks: Chunks) -> void:
	name = description.name
	instance = description.instance
	digest = description.digest
	editable = description.get("editable", false)
	size = Vector2i(description.width, description.height)
	tile_size = Vector2i(description.tile_size[0], description.tile_size[1])
	layers = description.layers
	tilesets = description.tilesets
	_chunks = chunks
	_version = 0 if editable else chunks.version_of(digest)
	_has_heights = "scene" in description
	if _has_heights:
		var scene: Dictionary = description.scene
		resolution = int(scene.resolution)
		floors = int(scene.get("floors", 0))
		origin = Vector3(scene.origin[0], scene.origin[1], scene.origin[2])


## The scene position of the ground at a point, such as that of an event. Where there is no ground or it
## has not loaded, the height is that of [member origin]. With [member floors], it is on the one that is
## nearest to the scene's y [param elevation].
func to_scene(point: Vector2, elevation := -INF) -> Vector3:
	var height := Heights.at(self, point * resolution, (elevation - origin.y) * 100) if _has_heights else 0.0
	return origin + Vector3(point.x, height, point.y)


## The point of the map above or below a scene position.
func from_scene(point: Vector3) -> Vector2:
	return Vector2(point.x - origin.x, point.z - origin.z)


## Whether a tile is inside the map, and its chunk has loaded.
func is_loaded(cell: Vector2i) -> bool:
	return _contains(cell) and _chunks.at(_version, cell) != null


## Whether a tile is a wall or outside the map. False until its chunk has loaded. [param elevation] is
## as for [method to_scene].
func is_solid(cell: Vector2i, elevation := -INF) -> bool:
	return _is_solid_on(Heights.nearest_floor(self, cell, (elevation - origin.y) * 100) if floors else 0, cell)


## The tile ID in the layer with this index in [member layers], including Tiled's flip flags: 0 for
## no tile, and [constant NOT_LOADED] until its chunk has loaded.
func tile(layer: int, cell: Vector2i) -> int:
	if layer < 0 or layer >= layers.size():
		push_error("the map %s has no layer %d; use an index into %s" % [name, layer, layers])
		return 0
	if not _contains(cell):
		return 0
	var chunk := _chunks.at(_version, cell)
	return chunk.tile(layer, cell) if chunk else NOT_LOADED


func _is_solid_on(number: int, cell: Vector2i) -> bool:
	if not _contains(cell):
		return true
	var chunk := _chunks.at(_version, cell)
	return chunk != null and chunk.is_solid(cell, number)


func _contains(cell: Vector2i) -> bool:
	return Rect2i(Vector2i.ZERO, size).has_point(cell)
