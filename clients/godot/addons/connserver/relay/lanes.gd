extends RefCounted
## Cuts the packets for one peer into chunks, and reassembles the packets from that peer.
##
## A lane is the reliable or the unreliable traffic of one channel. Lanes take turns, so that a large
## packet delays only its own lane. A chunk is: flags (1 byte), channel (1), size (2), data.

const HEAD_BYTES := 4
const CHUNK_BYTES := 640
const MODE := 3  # the flags that hold the transfer mode
const FIRST := 4
const LAST := 8
const RELIABLE := MultiplayerPeer.TRANSFER_MODE_RELIABLE
const MAX_BACKLOG_BYTES := 1 << 25  # in each direction
const PACKET_OVERHEAD_BYTES := 1024  # limits the number of waiting packets too
const UNRELIABLE_MS := 200  # how long an unreliable packet waits to be sent

var _queues: Dictionary[int, Array] = {}  # by lane, in the order of their turns
var _queued_bytes := 0
var _packet_count := 0
var _partial: Dictionary[int, Packet] = {}  # by lane
var _partial_bytes := 0


static func is_reliable(chunk: PackedByteArray) -> bool:
	return chunk[0] & MODE == RELIABLE


## Queues a packet. Returns false if the backlog has no room for it.
func put(packet: Packet, now: int) -> bool:
	if _queued_bytes + packet.cost() > MAX_BACKLOG_BYTES:
		return false
	_queued_bytes += packet.cost()
	_packet_count += 1
	packet.number = _packet_count
	packet.queued_at = now
	_queues.get_or_add(packet.lane(), []).append(packet)
	return true


func is_empty() -> bool:
	return _queues.is_empty()


## Removes and returns chunks of at most [param space] bytes in total.
func take(space: int) -> Array:
	var taken := []
	while _queues:
		var lane: int = _queues.keys()[0]
		var queue := _queues[lane]
		var packet: Packet = queue[0]
		var size := mini(CHUNK_BYTES, packet.data.size() - packet.sent_bytes)
		space -= HEAD_BYTES + size
		if space < 0:
			break
		taken.append([packet.number, packet.sent_bytes, _cut(packet, size)])
		packet.sent_bytes += size
		if packet.sent_bytes == packet.data.size():
			_queued_bytes -= queue.pop_front().cost()
		_queues.erase(lane)
		if queue:
			_queues[lane] = queue
	# Games rely on the order across lanes while nothing is lost, as with a spawn and an unreliable
	# RPC to the new node.
	taken.sort()
	return taken.map(func(entry: Array) -> PackedByteArray: return entry[2])


## Drops the unreliable packets that have waited too long. Returns whether there were any.
func drop_stale(now: int) -> bool:
	var former_bytes := _queued_bytes
	for lane: int in _queues.keys():
		var queue := _queues[lane]
		if queue[0].mode == RELIABLE:
			continue
		var index := 1 if queue[0].sent_bytes else 0  # a packet that has begun is finished
		while index < queue.size() and now - queue[index].queued_at > UNRELIABLE_MS:
			_queued_bytes -= queue.pop_at(index).cost()
		if not queue:
			_queues.erase(lane)
	return _queued_bytes < former_bytes


## Adds a received chunk. Returns the packet that it completes, or null.
func assemble(chunk: PackedByteArray) -> Packet:
	var piece := Packet.new(chunk[0] & MODE, chunk[1], chunk.slice(HEAD_BYTES))
	var lane := piece.lane()
	if chunk[0] & FIRST:
		_take_partial(lane)
		_partial[lane] = piece
	elif lane in _partial:
		_partial[lane].data.append_array(piece.data)
	else:
		return null  # the beginning of this unreliable packet was lost
	_partial_bytes += piece.data.size()
	return _take_partial(lane) if chunk[0] & LAST else null


## Whether the peer has sent more unfinished packets than its own backlog can hold.
func is_flooded() -> bool:
	return _partial_bytes > MAX_BACKLOG_BYTES


## Discards the unfinished unreliable packets, because one of their chunks may have been lost.
func discard_unreliable() -> void:
	for lane: int in _partial.keys():
		if _partial[lane].mode != RELIABLE:
			_take_partial(lane)


func _take_partial(lane: int) -> Packet:
	var packet: Packet = _partial.get(lane)
	if packet:
		_partial.erase(lane)
		_partial_bytes -= packet.data.size()
	return packet


static func _cut(packet: Packet, size: int) -> PackedByteArray:
	var end := packet.sent_bytes + size
	var flags := packet.mode
	if packet.sent_bytes == 0:
		flags |= FIRST
	if end == packet.data.size():
		flags |= LAST
	var head := PackedByteArray([flags, packet.channel, 0, 0])
	head.encode_u16(2, size)
	return head + packet.data.slice(packet.sent_bytes, end)


class Packet:
	extends RefCounted

	var mode: int
	var channel: int
	var data: PackedByteArray
	var sender := 0
	var number := 0
	var queued_at := 0
	var sent_bytes := 0

	func _init(of_mode: int, of_channel: int, of_data: PackedByteArray) -> void:
		mode = of_mode
		channel = of_channel
		data = of_data

	func lane() -> int:
		return 2 * channel + int(mode == RELIABLE)

	func cost() -> int:
		return data.size() + PACKET_OVERHEAD_BYTES
