extends RefCounted
## The ground of a 3D map; see docs/reference/netcode.md, "Scene positions".


## The height above the map's origin at a point in tiles; 0 if there is no ground, or it has not loaded.
static func at(map: ConnServerWorldMap, point: Vector2) -> float:
	var cell := Vector2i(point.floor())
	var offset := point - point.floor() - Vector2(0.5, 0.5)
	var step := Vector2i(offset.sign())
	var ids := Vector4(
		map.tile(0, cell),
		map.tile(0, cell + Vector2i(step.x, 0)),
		map.tile(0, cell + Vector2i(0, step.y)),
		map.tile(0, cell + step)
	).maxf(0)
	if not ids.x:
		return 0
	var u := absf(offset.x)
	var v := absf(offset.y)
	var weights := Vector4((1 - u) * (1 - v), u * (1 - v), (1 - u) * v, u * v if ids.y or ids.z else 0.0)
	return weights.dot(ids) / weights.dot(ids.sign()) / 100
