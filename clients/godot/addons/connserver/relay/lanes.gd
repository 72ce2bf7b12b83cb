extends RefCounted
## Cuts the packets for one peer into chunks, and reassembles the packets from that peer.
##
## A lane is the reliable or the unreliable traffic of one channel. Packets leave in the order in which
## they were queued, because games rely on that across lanes, as with a spawn and an RPC to the new node.
## Only a large packet takes turns with the other lanes, so that it delays just its own.
## A chunk is: flags (1 byte), channel (1), size (2), data.

const HEAD_BYTES := 4
const CHUNK_BYTES := 640
const MODE := 3  # the flags that hold the transfer mode
const FIRST := 4
const LAST := 8
const RELIABLE := MultiplayerPeer.TRANSFER_MODE_RELIABLE
const LARGE_PACKET_BYTES := 1 << 13
const MAX_PACKET_BYTES := 1 << 24
const MAX_BACKLOG_BYTES := 1 << 25  # in each direction
const PACKET_OVERHEAD_BYTES := 1024  # limits the number of waiting packets too
const UNRELIABLE_MS := 200  # how long an unreliable packet waits to be sent

var _queues: Dictionary[int, Array] = {}  # by lane, in the order of their turns
var _queued_bytes := 0
var _packet_count := 0
var _partial: Dictionary[int, Packet] = {}  # by lane
var _partial_bytes := 0
var _has_oversized_packet := false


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
		var lane := _next_lane()
		var queue := _queues[lane]
		var packet: Packet = queue[0]
		var size := mini(CHUNK_BYTES, packet.data.size() - packet.sent_bytes)
		space -= HEAD_BYTES + size
		if space < 0:
			break
		taken.append(_cut(packet, size))
		packet.sent_bytes += size
		if packet.sent_bytes == packet.data.size():
			_queued_bytes -= queue.pop_front().cost()
		_queues.erase(lane)
		if queue:
			_queues[lane] = queue
	return taken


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
	if _partial[lane].data.size() > MAX_PACKET_BYTES:
		_has_oversized_packet = true
	if _has_oversized_packet:  # later packets would arrive after a gap
		return null
	return _take_partial(lane) if chunk[0] & LAST else null


## Whether the peer has sent an oversized packet, or more unfinished ones than its backlog can hold.
func is_flooded() -> bool:
	return _has_oversized_packet or _partial_bytes > MAX_BACKLOG_BYTES


## Discards the unfinished unreliable packets, because one of their chunks may have been lost.
func discard_unreliable() -> void:
	for lane: int in _partial.keys():
		if _partial[lane].mode != RELIABLE:
			_take_partial(lane)


## The partly sent large packets take turns with the oldest of the other lanes' first packets.
func _next_lane() -> int:
	var oldest: Packet
	for lane in _queues:
		var head: Packet = _queues[lane][0]
		if head.can_be_passed():
			continue
		if not oldest or head.number < oldest.number:
			oldest = head
	for lane in _queues:
		var head: Packet = _queues[lane][0]
		if head == oldest:
			break
		if head.can_be_passed():
			return lane
	return oldest.lane()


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

	func can_be_passed() -> bool:
		return sent_bytes > 0 and data.size() > LARGE_PACKET_BYTES

	func cost() -> int:
		return data.size() + PACKET_OVERHEAD_BYTES
