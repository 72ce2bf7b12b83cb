extends Node2D
## Draws one entity, with its name, its health and what it says.

const Terrain := preload("terrain.gd")
const OWN_COLOR := Color("5fe3c0")
const COLORS := {
	hero = Color("5a8cff"), villager = Color("c58af0"), monster = Color("e0524d"), loot = Color("ffd84a")
}
const SKIN := Color("f3cfa5")
const TEXT_WIDTH := 600

var _entity: ConnServerEntity
var _color: Color
var _text := ""
var _text_color: Color
var _text_left_s := 0.0


func _init(entity: ConnServerEntity, is_own: bool) -> void:
	_entity = entity
	_color = OWN_COLOR if is_own else COLORS.get(entity.kind, Color.WHITE)
	position = entity.position * Terrain.TILE


func _process(delta: float) -> void:
	position = _entity.position * Terrain.TILE
	_text_left_s -= delta
	if _text and _text_left_s <= 0:
		show_text("", _text_color, 0)


func show_text(text: String, color: Color, seconds: float) -> void:
	_text = text
	_text_color = color
	_text_left_s = seconds
	queue_redraw()


func _draw() -> void:
	var fields := _entity.fields
	var radius := 6.0 if _entity.kind == "loot" else 11.0
	draw_circle(Vector2(0, -6), radius + 2, _color.darkened(0.6))
	draw_circle(Vector2(0, -6), radius, _color)
	if _entity.kind in ["hero", "villager"]:
		draw_circle(Vector2(0, -20), 7, SKIN)
	if "hp" in fields and fields.hp < fields.max_hp:
		draw_rect(Rect2(-14, 10, 28, 4), Color.DARK_RED)
		draw_rect(Rect2(-14, 10, 28 * fields.hp / fields.max_hp, 4), Color.LIME_GREEN)
	_draw_text(fields.get("name", ""), -32, 12, Color.WHITE)
	_draw_text(_text, -50, 15, _text_color)


func _draw_text(text: String, y: float, size: int, color: Color) -> void:
	var font := ThemeDB.fallback_font
	var start := Vector2(-TEXT_WIDTH / 2.0, y)
	draw_string_outline(font, start, text, HORIZONTAL_ALIGNMENT_CENTER, TEXT_WIDTH, size, 5, Color.BLACK)
	draw_string(font, start, text, HORIZONTAL_ALIGNMENT_CENTER, TEXT_WIDTH, size, color)
