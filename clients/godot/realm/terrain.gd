extends Node2D
## Copies the loaded chunks of a map into one TileMapLayer per layer. The tiles are plain colors; with
## your own art, give the layers a TileSet that is made from the map's tileset image.

const TILE := 32
const CHUNK := 32
const FLIP_FLAGS := 0xf0000000
## By the tiles' classes, in the order of the template's tiles.tsx.
const COLORS := {
	water = "3f86c7", sand = "e3d29a", grass = "74b356", forest = "589444", road = "c2a370",
	paving = "b3ada0", bridge = "96703f", floor = "5c5868", wall = "2b2935", oak = "2f6b34",
	pine = "23563a", rock = "84878c", flowers = "f2a6c8", mushrooms = "d9604c", house = "a8503c",
	house_part = "a8503c", well = "5b7fa3", fence = "7a5a34", stall = "e08a3c", chest = "c9962e",
	stairs = "17151f", lamp = "ffe9a0", grave = "9a9aa6", bones = "e6e0cf",
}
const ROUND := ["oak", "pine", "rock", "well", "grave"]
const SMALL := ["flowers", "mushrooms", "lamp", "bones"]

var _map: ConnServerWorldMap
var _layers: Array[TileMapLayer] = []
var _tile_set := _make_tile_set()


func show_map(map: ConnServerWorldMap) -> void:
	_map = map
	for layer in _layers:
		layer.queue_free()
	_layers.clear()
	for _name in map.layers:
		_layers.append(TileMapLayer.new())
		_layers[-1].tile_set = _tile_set
		add_child(_layers[-1])
	for y in range(0, map.size.y, CHUNK):  # the chunks of an earlier visit are still loaded
		for x in range(0, map.size.x, CHUNK):
			if map.is_loaded(Vector2i(x, y)):
				show_chunk(Rect2i(x, y, CHUNK, CHUNK))


func show_chunk(area: Rect2i) -> void:
	for index in _layers.size():
		for y in range(area.position.y, area.end.y):
			for x in range(area.position.x, area.end.x):
				var id := _map.tile(index, Vector2i(x, y)) & ~FLIP_FLAGS
				if id > 0 and id <= COLORS.size():
					_layers[index].set_cell(Vector2i(x, y), 0, Vector2i(id - 1, 0))
				else:
					_layers[index].erase_cell(Vector2i(x, y))


static func _make_tile_set() -> TileSet:
	var image := Image.create_empty(TILE * COLORS.size(), TILE, false, Image.FORMAT_RGBA8)
	for index in COLORS.size():
		var type: String = COLORS.keys()[index]
		var radius := 15.0 if type in ROUND else 4.0 if type in SMALL else INF
		for y in TILE:
			for x in TILE:
				if Vector2(x + 0.5, y + 0.5).distance_to(Vector2.ONE * TILE / 2) < radius:
					image.set_pixel(index * TILE + x, y, Color(COLORS[type]))
	var source := TileSetAtlasSource.new()
	source.texture = ImageTexture.create_from_image(image)
	source.texture_region_size = Vector2i.ONE * TILE
	for index in COLORS.size():
		source.create_tile(Vector2i(index, 0))
	var tile_set := TileSet.new()
	tile_set.tile_size = source.texture_region_size
	tile_set.add_source(source, 0)
	return tile_set
