"""The route that the client libraries of release 0.5.0 predict for eight directions. Do not change it."""

from math import floor


def steps(position, direction, is_open):
    """Steps along one axis into the next tile if that is open, else to 0.25 tiles before it."""
    offset = position % 100
    if direction > 0:
        return 100 - offset if is_open else max(0, 75 - offset)
    if direction < 0:
        return offset + 1 if is_open else max(0, offset - 25)
    return 0


def slide(free, x, y, dx, dy, distance):
    if not free(floor(x), floor(y)):
        return [x, y]
    px = min(floor(x * 100 + 0.5), floor(x) * 100 + 99)
    py = min(floor(y * 100 + 0.5), floor(y) * 100 + 99)
    budget = floor(distance * 100000 + 0.5)
    route, heading = [px / 100, py / 100], None
    while True:
        i, j = px // 100, py // 100
        open_x, open_y = free(i + dx, j), free(i, j + dy)
        if open_x and open_y and not free(i + dx, j + dy):  # a corner: pass it on the nearer side
            open_x = steps(px, dx, True) <= steps(py, dy, True)
            open_y = not open_x
        nx, ny = steps(px, dx, open_x), steps(py, dy, open_y)
        n, cost = (min(nx, ny), 1415) if nx > 0 and ny > 0 else (nx + ny, 1000)
        n = min(n, budget // cost)
        if n <= 0:
            return route
        budget -= n * cost
        mx, my = (dx if nx > 0 else 0), (dy if ny > 0 else 0)
        px, py = px + mx * n, py + my * n
        if heading == (mx, my):  # extend the last leg
            route = route[:-2]
        route, heading = [*route, px / 100, py / 100], (mx, my)
