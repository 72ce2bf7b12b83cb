// A maze, and path finding in it.
//
// Everything is computed from the seed alone, and is the same on every machine, so results can be cached
// and need not be stored.
#ifndef BOTS_MAZE_HPP
#define BOTS_MAZE_HPP

#include <array>
#include <cstdint>
#include <cstdlib>
#include <queue>
#include <utility>
#include <vector>

namespace bots {

constexpr int side = 64;
constexpr int cells = side * side;
constexpr int nowhere = -1;
constexpr int posts = 16;

inline int cell(int x, int y) { return y * side + x; }
inline int x_of(int at) { return at % side; }
inline int y_of(int at) { return at / side; }
inline int distance(int a, int b) { return std::abs(x_of(a) - x_of(b)) + std::abs(y_of(a) - y_of(b)); }

/// A hash (splitmix64), used as a random number that is the same on every machine.
inline std::uint64_t mix(std::uint64_t number) {
    number += 0x9e3779b97f4a7c15u;
    number = (number ^ (number >> 30)) * 0xbf58476d1ce4e5b9u;
    number = (number ^ (number >> 27)) * 0x94d049bb133111ebu;
    return number ^ (number >> 31);
}

class Maze {
public:
    explicit Maze(std::uint64_t seed) {
        for (int at = 0; at < cells; ++at) {
            const bool edge = x_of(at) == 0 || y_of(at) == 0 || x_of(at) == side - 1 || y_of(at) == side - 1;
            wall_[at] = edge || mix(seed * cells + at) % 4 == 0;
        }
        // cells that cannot be reached from the middle become walls
        wall_[cell(side / 2, side / 2)] = false;
        const auto &reached = flow_field(cell(side / 2, side / 2));
        for (int at = 0; at < cells; ++at) if (reached[at] < 0) wall_[at] = true;
        for (int i = 0; i < posts; ++i) posts_[i] = open_near(mix(seed + 1000 + i));
    }
    bool wall(int at) const { return at < 0 || at >= cells || wall_[at]; }
    int post(std::int64_t number) const { return posts_[static_cast<std::uint64_t>(number) % posts]; }
    /// A cell without a wall, chosen by a number.
    int open_near(std::uint64_t number) const {
        int at = static_cast<int>(mix(number) % cells);
        while (wall_[at]) at = (at + 1) % cells;
        return at;
    }

    /// The flow field of a goal: the number of steps from each cell to it, -1 for walls. Computed once per goal.
    const std::vector<int> &flow_field(int goal) {
        auto &field = fields_[goal];
        if (!field.empty()) return field;
        field.assign(cells, nowhere);
        std::queue<int> next;
        field[goal] = 0;
        next.push(goal);
        while (!next.empty()) {
            const int at = next.front();
            next.pop();
            for (const int step : steps) {
                const int neighbour = at + step;
                if (wall(neighbour) || field[neighbour] >= 0) continue;
                field[neighbour] = field[at] + 1;
                next.push(neighbour);
            }
        }
        return field;
    }

    /// The next cell on a shortest path to the goal. `tie_breaker` picks among equals, so that a crowd spreads out.
    int step_to(int at, int goal, std::uint64_t tie_breaker) {
        const auto &field = flow_field(goal);
        int best = at;
        for (int i = 0; i < 4; ++i) {
            const int neighbour = at + steps[(tie_breaker + i) % 4];
            if (!wall(neighbour) && field[neighbour] >= 0 && field[neighbour] < field[best]) best = neighbour;
        }
        return best;
    }

    /// The first step of a shortest path (A*), or `at` if none is found within `max_cells` cells.
    int first_step(int at, int goal, int max_cells) {
        if (at == goal || wall(goal)) return at;
        // searched backwards, so that the cell before `at` is the step to take
        ++search_;
        std::priority_queue<std::pair<int, int>, std::vector<std::pair<int, int>>, std::greater<>> open;
        open.push({distance(goal, at), goal});
        cost_[goal] = 0;
        seen_[goal] = search_;
        while (!open.empty() && max_cells-- > 0) {
            const int here = open.top().second;
            open.pop();
            for (const int step : steps) {
                const int neighbour = here + step;
                if (neighbour == at) return here;
                if (wall(neighbour)) continue;
                const int cost = cost_[here] + 1;
                if (seen_[neighbour] == search_ && cost_[neighbour] <= cost) continue;
                seen_[neighbour] = search_;
                cost_[neighbour] = cost;
                open.push({cost + distance(neighbour, at), neighbour});
            }
        }
        return at;
    }

private:
    static constexpr std::array<int, 4> steps{1, side, -1, -side};
    std::array<bool, cells> wall_{};
    std::array<int, posts> posts_{};
    std::array<std::vector<int>, cells> fields_;
    std::array<int, cells> cost_{};
    std::array<std::uint32_t, cells> seen_{};
    std::uint32_t search_ = 0;
};

}  // namespace bots

#endif
