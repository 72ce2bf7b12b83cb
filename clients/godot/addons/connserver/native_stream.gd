extends RefCounted
## A non-blocking TCP or TLS connection that keeps every byte that arrived before its end.

const READ_BYTES := 1 << 20  # per call, so that a fast sender cannot hold up a frame

## What has arrived. The reader removes what it has consumed.
var received := PackedByteArray()
var unsent_bytes := 0
## Why the connection ended; empty while it is alive.
var failure := ""

var _host: String
var _port: int
var _tls_options: TLSOptions
var _lookup := IP.RESOLVER_INVALID_ID
var _addresses := []  # of the host, not tried yet
var _tcp := StreamPeerTCP.new()
var _tls: StreamPeerTLS
var _peer: StreamPeer  # one of the two, once it is connected
var _unsent: Array[PackedByteArray] = []  # never merged: TLS must retry a write with the same bytes


## [param tls_options] is null for plain TCP.
func _init(host: String, port: int, tls_options: TLSOptions) -> void:
	_host = host
	_port = port
	_tls_options = tls_options
	if host.is_valid_ip_address():
		_addresses = [host]
	else:
		_lookup = IP.resolve_hostname_queue_item(host)


func _notification(what: int) -> void:
	if what == NOTIFICATION_PREDELETE and _lookup != IP.RESOLVER_INVALID_ID:
		IP.erase_resolve_item(_lookup)


func poll() -> void:
	if not _peer and not failure:
		_connect()
	if _peer:
		_read()  # first, because a failed write closes the socket with its unread bytes
		_write()


func send(bytes: PackedByteArray) -> void:
	_unsent.append(bytes)
	unsent_bytes += bytes.size()
	poll()


func _connect() -> void:
	if _lookup != IP.RESOLVER_INVALID_ID:
		_resolve()
	if _lookup == IP.RESOLVER_INVALID_ID and not failure and not _tls:
		_connect_tcp()
	if _tls:
		if _tls.get_status() == StreamPeerTLS.STATUS_HANDSHAKING:
			_tls.poll()
		if _tls.get_status() == StreamPeerTLS.STATUS_CONNECTED:
			_peer = _tls
		elif _tls.get_status() != StreamPeerTLS.STATUS_HANDSHAKING:
			failure = "the TLS handshake failed; check that %s has a trusted certificate" % _host


func _resolve() -> void:
	var status := IP.get_resolve_item_status(_lookup)
	if status == IP.RESOLVER_STATUS_WAITING:
		return
	if status == IP.RESOLVER_STATUS_DONE:
		_addresses = IP.get_resolve_item_addresses(_lookup)
	else:
		failure = "the host name %s was not found" % _host
	IP.erase_resolve_item(_lookup)
	_lookup = IP.RESOLVER_INVALID_ID


func _connect_tcp() -> void:
	_tcp.poll()
	while _tcp.get_status() in [StreamPeerTCP.STATUS_NONE, StreamPeerTCP.STATUS_ERROR]:
		if not _addresses:
			failure = "no connection"
			return
		_tcp = StreamPeerTCP.new()
		_tcp.connect_to_host(_addresses.pop_front(), _port)
	if _tcp.get_status() != StreamPeerTCP.STATUS_CONNECTED:
		return
	_tcp.set_no_delay(true)  # Nagle's algorithm would delay small messages
	if _tls_options:
		_tls = StreamPeerTLS.new()
		_tls.connect_to_stream(_tcp, _host, _tls_options)
	else:
		_peer = _tcp


func _read() -> void:
	var limit := received.size() + READ_BYTES
	while not failure and received.size() < limit:
		# A TLS read that runs into the end of the stream discards its bytes. So ask only for what
		# is available, or for one byte, which decrypts the next record.
		var result := _peer.get_partial_data(maxi(1, _peer.get_available_bytes()))
		if result[0] != OK:
			failure = "the connection was lost"
		elif result[1].is_empty():
			return
		else:
			received.append_array(result[1])


func _write() -> void:
	while _unsent and not failure:
		var result := _peer.put_partial_data(_unsent[0])
		unsent_bytes -= result[1]
		if result[0] != OK:
			failure = "the connection was lost"
		elif result[1] < _unsent[0].size():
			_unsent[0] = _unsent[0].slice(result[1])
			return
		else:
			_unsent.pop_front()
