extends RefCounted
## Sends the datagrams of a peer's streams as inputs, within the gateway's rate limits.
##
## Above those limits the gateway stops reading, and everything would arrive later and later. With a
## token bucket here, packets wait in their lanes instead, where unreliable ones expire.

const Link := preload("../link.gd")
const Membership := preload("membership.gd")
const Stream := preload("stream.gd")
const SHARE := 0.9  # of the limits; the rest is for the game's own calls
const BURST_S := 0.5
const MIN_INTERVAL_MS := 10  # faster frames share their datagrams
const MAX_BATCH_BYTES := 16384  # as in connserver/parts/relay.py
const MAX_ARGUMENT_BYTES := 3700  # what is left of an input after the longest room name
const ENVELOPE_BYTES := 100
const SIZE_BYTES := 18  # one entry of `sizes`

var _link: Link
var _room: ConnServerRoom
var _id: int
var _bytes := INF
var _messages := INF
var _flushed_at := 0
var _frame_flushed_at := 0
var _has_warned := false


func _init(link: Link, membership: Membership) -> void:
	_link = link
	_room = membership.room
	_id = membership.id


## Sends at the end of a frame. Polls do not postpone that, or later packets would be a frame late.
func flush_frame(streams: Dictionary[int, Stream]) -> void:
	if _link.now - _frame_flushed_at >= MIN_INTERVAL_MS:
		_frame_flushed_at = _link.now
		flush(streams)


## Sends at once, unless a game that polls in a tight loop has used half its tokens on small messages.
func flush_poll(streams: Dictionary[int, Stream]) -> void:
	var has_spare_messages := _messages > BURST_S * _link.messages_per_s / 2
	if has_spare_messages or _link.now - _flushed_at >= MIN_INTERVAL_MS:
		flush(streams)


func flush(streams: Dictionary[int, Stream]) -> void:
	_refill()
	while _room._inputs._is_open and _has_tokens():
		if not _send_round(streams):
			break
	for stream: Stream in streams.values():
		var has_dropped := stream.lanes.drop_stale(_link.now)
		if has_dropped and not _has_tokens():
			_warn_once()


func _refill() -> void:
	var passed_s := (_link.now - _flushed_at) / 1000.0
	_flushed_at = _link.now
	_bytes = minf(_bytes + SHARE * passed_s * _link.relay_bytes_per_s, BURST_S * _link.relay_bytes_per_s)
	_messages = minf(_messages + SHARE * passed_s * _link.messages_per_s, BURST_S * _link.messages_per_s)


func _has_tokens() -> bool:
	return _bytes > 0 and _messages > 0


## Sends one datagram of each stream that has any. Returns whether there was one.
func _send_round(streams: Dictionary[int, Stream]) -> bool:
	var datagrams: Dictionary[int, PackedByteArray] = {}
	for peer in streams:
		var datagram := streams[peer].take_datagram(_link.now)
		if datagram:
			datagrams[peer] = datagram
	if not datagrams:
		return false
	_send_batch(datagrams.keys(), datagrams)
	return true


func _send_batch(peers: Array, datagrams: Dictionary[int, PackedByteArray]) -> void:
	var batch := PackedByteArray()
	var sizes := {}
	for peer: int in peers:
		batch.append_array(datagrams[peer])
		sizes[str(peer)] = datagrams[peer].size()
	var data := Marshalls.raw_to_base64(batch.compress(FileAccess.COMPRESSION_DEFLATE))
	var size := data.length() + SIZE_BYTES * peers.size()
	if batch.size() > MAX_BATCH_BYTES or size > MAX_ARGUMENT_BYTES:
		var half := peers.size() >> 1  # a single datagram always fits
		_send_batch(peers.slice(0, half), datagrams)
		_send_batch(peers.slice(half), datagrams)
	else:
		_send("relay.send", {peer = _id, sizes = sizes, data = data}, size)


func _send(method: String, arguments: Dictionary, size: int) -> void:
	# ConnServerRoom.input would encode the arguments a second time, only to check their size.
	var frame: Variant = _room._inputs.begin(method, arguments, ConnServerShared.clock.call())
	if frame != null:
		_link.send_input(frame)
	_bytes -= size + ENVELOPE_BYTES + _room.name.length()
	_messages -= 1


func _warn_once() -> void:
	if _has_warned:
		return
	_has_warned = true
	var setting := "bytes_per_s" if _bytes <= 0 else "messages_per_s"
	var remedy := "synchronize less often, or raise [limits] %s in cluster.toml" % setting
	push_warning("ConnServerPeer: unreliable packets are dropped at the rate limit; " + remedy)
