extends RefCounted
## Reads the MessagePack of compact state updates. Binary data becomes base64 text, as in JSON.

## Whether the last frame was complete, and free of unsupported types.
var is_valid := true

var _buffer := StreamPeerBuffer.new()
var _float32 := PackedFloat32Array([0.0])


func _init() -> void:
	_buffer.big_endian = true


func read(frame: PackedByteArray) -> Variant:
	is_valid = true
	_buffer.data_array = frame
	return _value()


func _value() -> Variant:
	if not _has(1):
		return null
	var type := _buffer.get_u8()
	if type < 0x80:
		return type
	if type < 0x90:
		return _map(type - 0x80)
	if type < 0xa0:
		return _array(type - 0x90)
	if type < 0xc0:
		return _string(type - 0xa0)
	if type >= 0xe0:
		return type - 0x100
	match type:
		0xca:
			return _shortest_decimal(_buffer.get_float()) if _has(4) else 0.0
		0xcb:
			return _buffer.get_double() if _has(8) else 0.0
		0xcc, 0xcd, 0xce, 0xcf:
			return _unsigned(1 << (type - 0xcc))
		0xd0, 0xd1, 0xd2, 0xd3:
			return _signed(1 << (type - 0xd0))
		0xc0:
			return null
		0xc2, 0xc3:
			return type == 0xc3
		0xc4, 0xc5, 0xc6:
			var bytes := _bytes(_unsigned(1 << (type - 0xc4)))
			return Marshalls.raw_to_base64(bytes) if bytes else ""
		0xd9, 0xda, 0xdb:
			return _string(_unsigned(1 << (type - 0xd9)))
		0xdc, 0xdd:
			return _array(_unsigned(2 << (type - 0xdc)))
		0xde, 0xdf:
			return _map(_unsigned(2 << (type - 0xde)))
	is_valid = false
	return null


func _has(size: int) -> bool:
	if _buffer.get_available_bytes() < size:
		is_valid = false
	return is_valid


func _unsigned(size: int) -> int:
	if not _has(size):
		return 0
	match size:
		1:
			return _buffer.get_u8()
		2:
			return _buffer.get_u16()
		4:
			return _buffer.get_u32()
	return _buffer.get_64()


func _signed(size: int) -> int:
	var value := _unsigned(size)
	return value - (1 << (8 * size)) if size < 8 and value >> (8 * size - 1) else value


func _bytes(size: int) -> PackedByteArray:
	return _buffer.get_data(size)[1] if size and _has(size) else PackedByteArray()


## The engine drops a U+FEFF at the start of a string, so a space precedes it.
func _string(size: int) -> String:
	return (PackedByteArray([0x20]) + _bytes(size)).get_string_from_utf8().substr(1)


func _array(size: int) -> Array:
	var items := []
	if _has(size):
		for _index in size:
			items.append(_value())
	return items


func _map(size: int) -> Dictionary:
	var entries := {}
	if _has(size):
		for _index in size:
			var key: Variant = _value()
			entries[key] = _value()
	return entries


## Rounds a 32-bit float to six or seven significant digits, so that 0.1 stays 0.1.
func _shortest_decimal(value: float) -> float:
	if value == 0 or not is_finite(value):
		return value
	var scale := pow(10, 5 - floorf(log(absf(value)) / log(10)))
	var rounded := roundf(value * scale) / scale
	_float32[0] = rounded
	return rounded if _float32[0] == value else roundf(value * scale * 10) / (scale * 10)
