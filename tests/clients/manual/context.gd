extends Node
## What the manual's GDScript examples take from earlier examples, or from the reader's game.

var client: ConnServerClient
var world: ConnServerWorld
var entity: ConnServerEntity
var figure: Node3D
var camera: Camera3D
var stick: Vector2
var hit: Dictionary
