extends RefCounted
## One end of the connection between a host and a client, over datagrams that may be lost. It does no
## I/O. Times are in milliseconds.
##
## Reliable chunks are numbered, kept until they are acknowledged, and resent with go-back-N. There is
## no retransmission timer, which would flood a slow line with copies. Instead, each datagram echoes
## the serial number of the last one received, and late ones are discarded. An echo that does not
## acknowledge all earlier chunks therefore proves a loss. Empty probes keep the echoes coming.

const Lanes := preload("lanes.gd")

# The offsets in a datagram's head. Its chunks follow.
const SERIAL := 0
const ECHO := 4
const FIRST_NUMBER := 8  # of its reliable chunks
const ACKNOWLEDGED := 12  # how many reliable chunks its sender has received
const WANTS_ECHO := 16
const HEAD_BYTES := 17

const MAX_DATAGRAM_BYTES := 2600  # as in connserver/parts/relay.py
const WINDOW_BYTES := 1 << 15
const MAX_QUEUING_MS := 1000  # sending pauses when an echo is this late
const ECHO_MS := 100  # how long an echo waits for data to travel with
const PROBE_MS := 250
const IDLE_PROBE_MS := 1000

var lanes := Lanes.new()
## Why the connection cannot continue; empty while it can.
var failure := ""
## For how long nothing has arrived. The owner advances it.
var silent_ms := 0

var _serial := 0
var _unacknowledged: Array[PackedByteArray] = []
var _acknowledged := 0  # the number of the first of those chunks
var _next_number := 0  # of the chunk to send next
var _flights: Array[Flight] = []
var _flight_bytes := 0
var _min_rtt_ms := -1
var _asked_at := -IDLE_PROBE_MS  # when a datagram last wanted an echo

var _received_serial := 0
var _received_chunks := 0
var _echo_at := INF


func put(mode: int, channel: int, data: PackedByteArray, now: int) -> Error:
	if failure:  # a packet behind a refused one would arrive after a gap
		return ERR_CONNECTION_ERROR
	if lanes.put(mode, channel, data, now) or mode != Lanes.RELIABLE:
		return OK
	failure = "too many reliable packets are waiting; send less, or raise the server's bytes_per_s"
	return ERR_OUT_OF_MEMORY


## Whether nothing waits to be sent or acknowledged.
func is_drained() -> bool:
	return lanes.is_empty() and not _unacknowledged


## Returns the next datagram; empty if none is due.
func take_datagram(now: int) -> PackedByteArray:
	var first_number := _next_number
	var body := PackedByteArray() if _is_congested(now) else _take_chunks()
	var probe_ms := PROBE_MS if _flights or not _received_serial else IDLE_PROBE_MS
	var wants_echo := not body.is_empty() or now - _asked_at >= probe_ms
	if not wants_echo and now < _echo_at:
		return PackedByteArray()
	_serial += 1
	_echo_at = INF
	if wants_echo:
		_asked_at = now
	if body:
		_flights.append(Flight.new(_serial, _next_number, body.size(), now))
		_flight_bytes += body.size()
	var head := PackedByteArray()
	head.resize(HEAD_BYTES)
	head.encode_u32(SERIAL, _serial)
	head.encode_u32(ECHO, _received_serial)
	head.encode_u32(FIRST_NUMBER, first_number)
	head.encode_u32(ACKNOWLEDGED, _received_chunks)
	head.encode_u8(WANTS_ECHO, int(wants_echo))
	return head + body


## Handles a datagram, and returns the packets that it completes.
func receive(datagram: PackedByteArray, now: int) -> Array[PackedByteArray]:
	var chunks := _parse(datagram)
	if failure:
		return []
	var serial := datagram.decode_u32(SERIAL)
	if serial <= _received_serial:
		return []  # it was overtaken, on its way through a gateway that has been abandoned
	if serial > _received_serial + 1:
		lanes.discard_unreliable()
	_received_serial = serial
	silent_ms = 0
	if datagram[WANTS_ECHO]:
		_echo_at = minf(_echo_at, now + ECHO_MS)
	_acknowledge(datagram.decode_u32(ACKNOWLEDGED))
	_detect_loss(datagram.decode_u32(ECHO), now)
	if datagram.decode_u32(FIRST_NUMBER) != _received_chunks:
		# Its unreliable chunks go too, because they may refer to a node whose spawn is missing.
		lanes.discard_unreliable()
		return []
	return _assemble(chunks)


func _is_congested(now: int) -> bool:
	if not _flights:
		return false
	return _flight_bytes >= WINDOW_BYTES or now - _flights[0].sent_at > _min_rtt_ms + MAX_QUEUING_MS


## Returns the chunks to resend, followed by new ones.
func _take_chunks() -> PackedByteArray:
	var body := PackedByteArray()
	var space := MAX_DATAGRAM_BYTES - HEAD_BYTES
	while _next_number < _acknowledged + _unacknowledged.size():
		var chunk := _unacknowledged[_next_number - _acknowledged]
		if body.size() + chunk.size() > space:
			return body
		body.append_array(chunk)
		_next_number += 1
	for chunk: PackedByteArray in lanes.take(space - body.size()):
		body.append_array(chunk)
		if Lanes.is_reliable(chunk):
			_unacknowledged.append(chunk)
			_next_number += 1
	return body


func _acknowledge(count: int) -> void:
	if count > _next_number:
		failure = "the peer has acknowledged data that was not sent"
	elif count > _acknowledged:
		_unacknowledged = _unacknowledged.slice(count - _acknowledged)
		_acknowledged = count


func _detect_loss(echo: int, now: int) -> void:
	var echoed: Flight
	while _flights and _flights[0].serial <= echo:
		echoed = _flights.pop_front()
		_flight_bytes -= echoed.size
	if not echoed:
		return
	if _min_rtt_ms < 0 or now - echoed.sent_at < _min_rtt_ms:
		_min_rtt_ms = now - echoed.sent_at
	if echoed.end_number > _acknowledged:
		_next_number = _acknowledged
		for flight in _flights:
			flight.end_number = 0  # it follows the gap, so its echo proves no further loss


## Returns the chunks of a datagram, or sets [member failure].
func _parse(datagram: PackedByteArray) -> Array[PackedByteArray]:
	var chunks: Array[PackedByteArray] = []
	var start := HEAD_BYTES
	while start + Lanes.HEAD_BYTES <= datagram.size():
		if datagram[start] & Lanes.MODE > Lanes.RELIABLE:
			break
		var end := start + Lanes.HEAD_BYTES + datagram.decode_u16(start + 2)
		chunks.append(datagram.slice(start, end))
		start = end
	if start != datagram.size():
		failure = "the peer has sent a malformed datagram"
	return chunks


func _assemble(chunks: Array[PackedByteArray]) -> Array[PackedByteArray]:
	for chunk in chunks:
		if chunk[0] & Lanes.MODE == Lanes.RELIABLE:
			_received_chunks += 1
	var packets := lanes.assemble(chunks)
	if lanes.is_flooded():
		failure = "the peer has sent packets that are too large"
	return packets


## A datagram with chunks that has not been echoed yet.
class Flight:
	extends RefCounted

	var serial: int
	var end_number: int  # all reliable chunks before this one had been sent
	var size: int
	var sent_at: int

	func _init(of_serial: int, of_end_number: int, of_size: int, now: int) -> void:
		serial = of_serial
		end_number = of_end_number
		size = of_size
		sent_at = now
