extends SceneTree
## Two ends of a relay stream on a simulated line.

const Lanes := preload("res://addons/connserver/relay/lanes.gd")
const Stream := preload("res://addons/connserver/relay/stream.gd")
const RELIABLE := MultiplayerPeer.TRANSFER_MODE_RELIABLE
const ORDERED := MultiplayerPeer.TRANSFER_MODE_UNRELIABLE_ORDERED
const FRAME_MS := 20

var _random := RandomNumberGenerator.new()
var _now := 0
var _ends: Array[Stream]
var _in_flight: Array  # [when it arrives, at which end, the datagram]
var _received: Array  # the packets of each end
var _wire_bytes: int


func _initialize() -> void:
	quit()  # first, so that it also follows a script error
	print(JSON.stringify(_run()))


func _run() -> Dictionary:
	return {
		failing_seeds = range(12).filter(func(number: int) -> bool: return not _survives_faults(number)),
		bundles_change_nothing = _bundles_change_nothing(),
		small_packets = _arrival_order(10),
		behind_a_large_packet = _arrival_order(100_000),
		behind_spawns = [100, 2000].map(_position_behind_spawns),
		size_limit = [0, 1].map(_receive_beyond_limit),
		copies_on_a_slow_line = _copies_on_a_slow_line(),
		after_an_outage = _after_an_outage(),
		full_backlog = _full_backlog(),
		malformed = _malformed(),
	}


func _reset() -> void:
	_ends = [Stream.new(), Stream.new()]
	_in_flight = []
	_received = [[], []]
	_wire_bytes = 0


func _put(mode: int, channel: int, size: int, end := 0) -> Lanes.Packet:
	var packet := Lanes.Packet.new(mode, channel, Crypto.new().generate_random_bytes(size))
	_ends[end].put(mode, channel, packet.data, _now)
	return packet


## A line with losses also duplicates datagrams, and delivers the copies late.
func _advance(frames: int, loss := 0.0, delay_ms := 40) -> void:
	for frame in frames:
		_now += FRAME_MS
		for end in 2:
			var datagram := _ends[end].take_datagram(_now)
			_ends[end].lanes.drop_stale(_now)
			_wire_bytes += datagram.size()
			if datagram and _random.randf() >= loss:
				_in_flight.append([_now + delay_ms, 1 - end, datagram])
			if datagram and loss < 1 and _random.randf() < loss:
				_in_flight.append([_now + _random.randi_range(0, 500), 1 - end, datagram])
		for entry: Array in _in_flight:
			if entry[0] <= _now:
				for packet in _ends[entry[1]].receive(entry[2], _now):
					var data := packet.slice(Lanes.HEAD_BYTES)
					_received[entry[1]].append(Lanes.Packet.new(packet[0] & Lanes.MODE, packet[1], data))
		_in_flight = _in_flight.filter(func(entry: Array) -> bool: return entry[0] > _now)


func _survives_faults(number: int) -> bool:
	_reset()
	_random.seed = number
	var sent := [[], []]
	for phase in 10:
		var loss: float = [0.0, 0.1, 0.3, 1.0][_random.randi() % 4]
		for frame in 30:
			var end := _random.randi() % 2
			var mode: int = [ORDERED, RELIABLE][_random.randi() % 2]
			var size: int = [8, 100, 640, 641, 9000][_random.randi() % 5]
			sent[end].append(_put(mode, _random.randi() % 2, size, end))
			_advance(1, loss)
	_advance(300)
	for end in 2:
		for lane in 4:
			var expected := _data_of(sent[end], lane)
			var actual := _data_of(_received[1 - end], lane)
			if lane % 2 == 0:  # unreliable
				expected = expected.filter(actual.has)
			if actual != expected or not _ends[end].is_drained():
				return false
	return true


func _data_of(packets: Array, lane: int) -> Array:
	var of_lane := packets.filter(
		func(packet: Lanes.Packet) -> bool: return Lanes.lane_of(packet.mode, packet.channel) == lane
	)
	return of_lane.map(func(packet: Lanes.Packet) -> PackedByteArray: return packet.data)


func _received_sizes() -> Array:
	return _received[1].map(func(packet: Lanes.Packet) -> int: return packet.data.size())


func _arrival_order(first_size: int) -> Array:
	_reset()
	_put(RELIABLE, 0, first_size)
	_put(RELIABLE, 0, 1)
	_put(ORDERED, 0, 2)
	_put(RELIABLE, 1, 3)
	_advance(100)
	return _received_sizes()


func _bundles_change_nothing() -> bool:
	_reset()
	_random.seed = 1
	var sent := []
	for burst in 50:
		for index in 20:
			var size: int = [1, 60, 60, 60, 256, 636, 637][_random.randi() % 7]
			sent.append(_put(_random.randi() % 3, _random.randi() % 2, size))
		_advance(10)
	var describe := func(packet: Lanes.Packet) -> Array: return [packet.mode, packet.channel, packet.data]
	return _received[1].map(describe) == sent.map(describe) and _ends[0].lanes._queued_bytes == 0


func _position_behind_spawns(spawn_size: int) -> int:
	_reset()
	for spawn in 100:
		_put(RELIABLE, 0, spawn_size)
	_put(RELIABLE, 1, 3)
	_advance(200)
	return _received_sizes().find(3)


## How many of a huge packet and its successor arrive, and whether the receiver ends the stream.
func _receive_beyond_limit(excess_bytes: int) -> Array:
	_reset()
	var data := PackedByteArray()
	data.resize((1 << 24) + excess_bytes)
	_ends[0].put(RELIABLE, 0, data, _now)
	_put(RELIABLE, 0, 1)
	_advance(7000, 0.0, 0)
	return [_received[1].size(), _ends[1].failure != ""]


func _copies_on_a_slow_line() -> float:
	_reset()
	_put(RELIABLE, 0, 100_000)
	_advance(1000, 0.0, 2300)
	return snappedf(float(_wire_bytes) / _received_sizes()[0], 0.25)


func _after_an_outage() -> Array:
	_reset()
	_put(RELIABLE, 0, 1)
	_advance(100, 1.0)
	_put(ORDERED, 0, 2)
	_advance(100, 1.0)
	_advance(100)
	return _received_sizes()


func _full_backlog() -> Array:
	var stream := Stream.new()
	var results := []
	for size: int in [1 << 24, 1 << 24, 1]:
		var data := PackedByteArray()
		data.resize(size)
		results.append(stream.put(RELIABLE, 0, data, 0) == OK)
	return results


## Whether each bad datagram ends its stream.
func _malformed() -> Array:
	var probe := Stream.new().take_datagram(0)
	var false_ack := probe.duplicate()
	false_ack.encode_u32(Stream.ACKNOWLEDGED, 5)
	var cut_off := probe + PackedByteArray([14, 0, 9, 0, 1])
	var unknown_mode := probe + PackedByteArray([15, 0, 1, 0, 1])
	var results := []
	for datagram: PackedByteArray in [probe.slice(1), false_ack, cut_off, unknown_mode]:
		var stream := Stream.new()
		results.append(stream.receive(datagram, 0).is_empty() and stream.failure != "")
	return results
