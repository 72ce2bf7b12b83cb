class_name ConnServerReply
extends RefCounted
## The outcome of a call. [code]error[/code] is empty on success.
##
## [codeblock]
## var reply := await client.call_method("world.take", {thing = "lamp"})
## if reply.error:
##     label.text = reply.reason
## else:
##     lamp.visible = reply.result.lit
## [/codeblock]

## An error code from docs/reference/protocol.md, such as [code]refused[/code], or the reason why
## the session ended: [code]session_expired[/code], [code]session_replaced[/code],
## [code]session_kicked[/code], [code]session_closed[/code] or [code]unreachable[/code].
var error := ""
## A human-readable explanation.
var reason := ""
## For [code]refused[/code], a code chosen by the plugin.
var code := ""
## The fields of the result. Numbers are floats, as always in Godot's JSON.
var result := {}
## True if the call may have been executed, for example because the session ended before the reply.
var may_have_run := false


func _init(fields := {}) -> void:
	if fields.get("code") == "nested" and not "error" in fields:
		result = fields.result
		return
	result = fields.duplicate()
	error = str(fields.get("error", ""))
	reason = str(fields.get("reason", ""))
	code = str(fields.get("code", ""))
	for field in ["msg", "id", "status", "error", "reason", "code"]:
		result.erase(field)


func _to_string() -> String:
	return "%s: %s" % [error, reason] if error else str(result)


static func _reserved(field: String) -> ConnServerReply:
	return failed("bad_argument", "%s is set by the client; choose another field name" % field)


static func failed(of_error: String, of_reason: String, has_run := false) -> ConnServerReply:
	var reply := ConnServerReply.new({error = of_error, reason = of_reason})
	reply.may_have_run = has_run
	if has_run:
		reply.reason += "; it may have run"
	return reply
