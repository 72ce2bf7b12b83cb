extends RefCounted
## An event queue. Numbered events are delivered once and in order, or reported as missing.
##
## Events are buffered until the signal is connected, so none is lost right after a join.

const Constants := preload("constants.gd")

var last: int  # the highest number queued or reported as missing

var _received: Signal
var _missed: Signal
var _deferred: Array[Callable]
var _buffered: Array[Array] = []  # [first number, last number, the signal, its arguments]


func _init(received: Signal, missed: Signal, deferred: Array[Callable], from := 0) -> void:
	_received = received
	_missed = missed
	_deferred = deferred
	last = from


## Queues a numbered event unless it is a duplicate, first reporting any gap before it.
func number(of_event: int, arguments: Array) -> void:
	if of_event > last:
		skip(0, of_event - 1, "skipped")
		last = of_event
		put(arguments, of_event, of_event)


## Reports the events [param first] to [param until] as missing, except those already queued.
func skip(first: int, until: int, cause: String) -> void:
	first = maxi(first, last + 1)
	if first <= until:
		last = until
		_keep([first, until, _missed, [first, until, cause]])


func put(arguments: Array, first := 0, until := 0) -> void:
	_keep([first, until, _received, arguments])


func _keep(event: Array) -> void:
	_buffered.append(event)
	if _buffered.size() > Constants.UNREAD_EVENTS:
		var lost: Array = _buffered.pop_front()
		var also: Array = _buffered.pop_front()
		var first: int = lost[0] if lost[0] else also[0]
		_buffered.push_front([first, also[1], _missed, [first, also[1], "overflow"]])
	_deferred.append(deliver)


## Emits the events, as long as something is connected.
func deliver() -> void:
	while _buffered and _received.get_connections():
		var event: Array = _buffered.pop_front()
		event[2].emit.callv(event[3])
