extends RefCounted
## Cuts the packets for one peer into chunks, and reassembles the packets from that peer.
##
## A lane is the reliable or the unreliable traffic of one channel. Packets leave in the order in which
## they were queued, because games rely on that across lanes, as with a spawn and an RPC to the new node.
## Only a large packet takes turns with the other lanes, so that it delays just its own.
## A chunk is: flags (1 byte), channel (1), size (2), data.
##
## A host handles thousands of small packets a second, and an object for each would be most of its work.
## Consecutive small unreliable packets therefore wait as one bundle of finished chunks, and a received
## packet is just the head of its first chunk followed by all its data.

const HEAD_BYTES := 4
const CHUNK_BYTES := 640
const MODE := 3  # the flags that hold the transfer mode
const FIRST := 4
const LAST := 8
const WHOLE := FIRST | LAST
const RELIABLE := MultiplayerPeer.TRANSFER_MODE_RELIABLE
const LARGE_PACKET_BYTES := 1 << 13
const MAX_PACKET_BYTES := 1 << 24
const MAX_BACKLOG_BYTES := 1 << 25  # in each direction
const PACKET_OVERHEAD_BYTES := 1024  # limits the number of waiting packets too
const UNRELIABLE_MS := 200  # how long an unreliable packet waits to be sent

var _queues: Dictionary[int, Array] = {}  # by lane, in the order of their turns
var _queued_bytes := 0
var _packet_count := 0
var _bundle: Packet  # the newest entry of the queues, if more chunks can be added to it
var _partial: Dictionary[int, PackedByteArray] = {}  # by lane
var _partial_bytes := 0
var _has_oversized_packet := false


static func is_reliable(chunk: PackedByteArray) -> bool:
	return chunk[0] & MODE == RELIABLE


static func lane_of(mode: int, channel: int) -> int:
	return 2 * channel + int(mode == RELIABLE)


## Queues a packet. Returns false if the backlog has no room for it.
func put(mode: int, channel: int, data: PackedByteArray, now: int) -> bool:
	var size := data.size()
	if _queued_bytes + size + PACKET_OVERHEAD_BYTES > MAX_BACKLOG_BYTES:
		return false
	var chunk_bytes := HEAD_BYTES + size
	if mode == RELIABLE or chunk_bytes > CHUNK_BYTES:
		_bundle = null
		_enqueue(Packet.new(mode, channel, data), now)
		return true
	var continues_bundle := _bundle and _bundle.channel == channel and _bundle.queued_at == now
	if not continues_bundle or _bundle.data.size() + chunk_bytes > CHUNK_BYTES:
		_bundle = Packet.new(mode, channel, PackedByteArray())
		_bundle.is_bundle = true
		_enqueue(_bundle, now)
	var chunks := _bundle.data  # a reference, not a copy
	chunks.append(mode | WHOLE)
	chunks.append(channel)
	chunks.append(size & 0xFF)
	chunks.append(size >> 8)
	chunks.append_array(data)
	_queued_bytes += chunk_bytes
	return true


func is_empty() -> bool:
	return _queues.is_empty()


## Removes and returns chunks and bundles of at most [param space] bytes in total.
func take(space: int) -> Array:
	_bundle = null
	var taken := []
	while _queues:
		var lane := _next_lane()
		var queue := _queues[lane]
		var packet: Packet = queue[0]
		var size := mini(CHUNK_BYTES, packet.data.size() - packet.sent_bytes)
		space -= HEAD_BYTES + size
		if space < 0:
			break
		taken.append(packet.data if packet.is_bundle else _cut(packet, size))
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


## Adds received chunks, and returns the packets that they complete.
func assemble(chunks: Array[PackedByteArray]) -> Array[PackedByteArray]:
	var packets: Array[PackedByteArray] = []
	for chunk in chunks:
		var packet := chunk if chunk[0] & WHOLE == WHOLE else _add_piece(chunk)
		if _has_oversized_packet:  # later packets would arrive after a gap
			break
		if packet.size() > HEAD_BYTES:  # the engine cannot read an empty packet
			packets.append(packet)
	return packets


## Whether the peer has sent an oversized packet, or more unfinished ones than its backlog can hold.
func is_flooded() -> bool:
	return _has_oversized_packet or _partial_bytes > MAX_BACKLOG_BYTES


## Discards the unfinished unreliable packets, because one of their chunks may have been lost.
func discard_unreliable() -> void:
	for lane: int in _partial.keys():
		if not is_reliable(_partial[lane]):
			_take_partial(lane)


func _enqueue(packet: Packet, now: int) -> void:
	_queued_bytes += packet.cost()
	_packet_count += 1
	packet.number = _packet_count
	packet.queued_at = now
	_queues.get_or_add(lane_of(packet.mode, packet.channel), []).append(packet)


## The partly sent large packets take turns with the oldest of the other lanes' first packets.
func _next_lane() -> int:
	if _queues.size() == 1:
		return _queues.keys()[0]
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
	return lane_of(oldest.mode, oldest.channel)


## Returns the packet that a chunk completes; empty if there is none.
func _add_piece(chunk: PackedByteArray) -> PackedByteArray:
	var lane := lane_of(chunk[0] & MODE, chunk[1])
	if chunk[0] & FIRST:
		_take_partial(lane)
		_partial[lane] = chunk
	elif lane in _partial:
		_partial[lane].append_array(chunk.slice(HEAD_BYTES))
	else:
		return PackedByteArray()  # the beginning of this unreliable packet was lost
	_partial_bytes += chunk.size() - HEAD_BYTES
	if _partial[lane].size() > HEAD_BYTES + MAX_PACKET_BYTES:
		_has_oversized_packet = true
	return _take_partial(lane) if chunk[0] & LAST else PackedByteArray()


func _take_partial(lane: int) -> PackedByteArray:
	var packet: PackedByteArray = _partial.get(lane, PackedByteArray())
	if _partial.erase(lane):
		_partial_bytes -= packet.size() - HEAD_BYTES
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


## A packet or a bundle that waits to be sent.
class Packet:
	extends RefCounted

	var mode: int
	var channel: int
	var data: PackedByteArray
	var is_bundle := false
	var number := 0
	var queued_at := 0
	var sent_bytes := 0

	func _init(of_mode: int, of_channel: int, of_data: PackedByteArray) -> void:
		mode = of_mode
		channel = of_channel
		data = of_data

	func can_be_passed() -> bool:
		return sent_bytes > 0 and data.size() > LARGE_PACKET_BYTES

	func cost() -> int:
		return data.size() + PACKET_OVERHEAD_BYTES
