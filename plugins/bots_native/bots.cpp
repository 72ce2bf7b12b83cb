// Guards that patrol between the posts of an arena, and chase visitors that they see.
//
// Ten times a second, one callback moves all guards of a partition, and sends their positions as one volatile
// value of the arena's room. Positions are transient fields, so moving costs no commit; after a failover they can
// be slightly out of date. The number of catches is stored.

#include <functional>
#include <memory>

#include "connserver.hpp"
#include "maze.hpp"

namespace {

using bots::Maze;

constexpr double hz = 10;
constexpr int sight = 10;
constexpr int max_searched_cells = 400;
constexpr std::int64_t max_bots = 2000;

struct Visitor : cs::Object {
    static constexpr const char *kind = "visitor";
    std::string arena;
    std::int64_t caught = 0;
    template <class F> void fields(F &field) {
        field("arena", arena);
        field("caught", caught);
    }
};

struct Arena : cs::Object {
    static constexpr const char *kind = "arena";
    std::int64_t seed = 1, catches = 0;
    std::map<std::string, std::int64_t> visitors;  // key_of(visitor) → its cell
    template <class F> void fields(F &field) {
        field("seed", seed);
        field("catches", catches);
        field("visitors", visitors, cs::transient);
    }
};

struct Bot : cs::Object {
    static constexpr const char *kind = "bot";
    cs::Ref<Arena> arena;
    std::int64_t post = 0, at = bots::nowhere, goal = 0;
    template <class F> void fields(F &field) {
        field("arena", arena, cs::required);
        field("post", post);
        field("at", at, cs::transient);
        field("goal", goal, cs::transient);
    }
};

/// The key of a visitor in a map. Keys must be names, which cannot begin with a digit, as ids can.
std::string key_of(const cs::Ref<Visitor> &visitor) { return "v" + visitor.text(); }
std::uint64_t oid_of(const std::string &key) { return std::stoull(key.substr(1), nullptr, 16); }

/// The maze for a seed. A few mazes are cached.
Maze &maze_of(std::int64_t seed) {
    static std::map<std::int64_t, std::unique_ptr<Maze>> cache;
    if (cache.size() > 16) cache.clear();
    auto &maze = cache[seed];
    if (!maze) maze = std::make_unique<Maze>(static_cast<std::uint64_t>(seed));
    return *maze;
}

// --- players ----------------------------------------------------------------------------------------------

cs::Reply enter(cs::Context &ctx, Visitor &me, const std::string &arena) {
    if (arena.empty() || arena.size() > 32) throw cs::Refused("bots.bad_name", "the name of an arena has 1 to 32 characters");
    if (!me.arena.empty() && me.arena != arena) ctx.room("maze:" + me.arena).leave(me);
    me.arena = arena;
    ctx.room("maze:" + arena).join(me);
    return ctx.call(ctx.named<Arena>(arena), "stand", {{"visitor", cs::Ref<Visitor>(me)}, {"x", -1}, {"y", -1}});
}

cs::Reply move(cs::Context &ctx, Visitor &me, std::int64_t x, std::int64_t y) {
    if (me.arena.empty()) throw cs::Refused("bots.nowhere", "enter an arena first: bots.enter");
    return ctx.call(ctx.named<Arena>(me.arena), "stand", {{"visitor", cs::Ref<Visitor>(me)}, {"x", x}, {"y", y}});
}

/// Put a visitor at (x, y), or at post 0 if that is outside the arena.
cs::Fields stand(cs::Context &, Arena &me, const cs::Ref<Visitor> &visitor, std::int64_t x, std::int64_t y) {
    auto &maze = maze_of(me.seed);
    const bool inside = x >= 0 && x < bots::side && y >= 0 && y < bots::side;
    const int at = inside ? bots::cell(static_cast<int>(x), static_cast<int>(y)) : maze.post(0);
    if (maze.wall(at)) throw cs::Refused("bots.wall");
    me.visitors[key_of(visitor)] = at;
    return {{"x", bots::x_of(at)}, {"y", bots::y_of(at)}};
}

cs::Reply fill(cs::Context &ctx, cs::Object &, const std::string &arena, std::int64_t count, std::int64_t seed) {
    return ctx.call(ctx.named<Arena>(arena), "filled", {{"count", count}, {"seed", seed}});
}

cs::Fields filled(cs::Context &ctx, Arena &me, std::int64_t count, std::int64_t seed) {
    const auto present = static_cast<std::int64_t>(ctx.where<Bot>({{"arena", cs::Ref<Arena>(me)}}).size());
    if (count < 0 || present + count > max_bots) throw cs::Refused("bots.too_many", "an arena can have at most 2000 bots");
    if (present == 0) me.seed = seed;
    for (std::int64_t i = 0; i < count; ++i) {
        Bot bot;
        bot.arena = cs::Ref<Arena>(me);
        bot.post = present + i;
        ctx.create(bot);
    }
    return {{"bots", present + count}, {"seed", me.seed}};
}

cs::Reply report(cs::Context &ctx, cs::Object &, const std::string &arena) {
    return ctx.call(ctx.named<Arena>(arena), "reported");
}

cs::Fields reported(cs::Context &ctx, Arena &me) {
    cs::Array positions;
    for (const auto *bot : ctx.where<Bot>({{"arena", cs::Ref<Arena>(me)}})) {
        positions.push_back(cs::Array{bots::x_of(static_cast<int>(bot->at)), bots::y_of(static_cast<int>(bot->at))});
    }
    return {{"bots", positions}, {"catches", me.catches}};
}

// --- guards -----------------------------------------------------------------------------------------------

struct Target {
    std::uint64_t oid;
    int at;
};

/// The nearest visitor that a guard at this cell sees, or nullptr.
const Target *nearest(const std::vector<Target> &visitors, int at) {
    const Target *closest = nullptr;
    for (const auto &visitor : visitors) {
        if (bots::distance(visitor.at, at) > sight) continue;
        if (closest == nullptr || bots::distance(visitor.at, at) < bots::distance(closest->at, at)) closest = &visitor;
    }
    return closest;
}

/// The cell to which a guard moves next: towards the visitor, or towards its next post.
int step(Maze &maze, Bot &bot, const Target *visitor) {
    const int at = static_cast<int>(bot.at);
    if (visitor != nullptr) {
        const int next = maze.first_step(at, visitor->at, max_searched_cells);
        if (next != at) return next;
    }
    if (at == maze.post(bot.goal)) {
        // each guard visits the posts in its own order
        bot.goal = static_cast<std::int64_t>(bots::mix(bot.oid + static_cast<std::uint64_t>(bot.goal)) % bots::posts);
    }
    return maze.step_to(at, maze.post(bot.goal), bot.oid);
}

void catch_visitor(cs::Context &ctx, Arena &arena, std::uint64_t visitor) {
    ++arena.catches;
    const cs::Ref<Visitor> caught(visitor);
    arena.visitors.erase(key_of(caught));
    ctx.call(caught, "was_caught");
}

void was_caught(cs::Context &ctx, Visitor &me) {
    ++me.caught;
    ctx.tell(me, "bots.caught", {{"arena", me.arena}, {"times", me.caught}});
}

void think_in(cs::Context &ctx, Arena &arena, const std::vector<Bot *> &guards) {
    auto &maze = maze_of(arena.seed);
    std::vector<Target> visitors;
    for (const auto &[key, at] : arena.visitors) visitors.push_back({oid_of(key), static_cast<int>(at)});
    std::vector<std::int64_t> positions;
    positions.reserve(guards.size() * 2);
    for (auto *bot : guards) {
        if (bot->at < 0 || maze.wall(static_cast<int>(bot->at))) bot->at = maze.post(bot->post);
        const Target *visitor = nearest(visitors, static_cast<int>(bot->at));
        bot->at = step(maze, *bot, visitor);
        if (visitor != nullptr && bot->at == visitor->at) {
            catch_visitor(ctx, arena, visitor->oid);
            visitors.erase(visitors.begin() + (visitor - visitors.data()));
        }
        positions.push_back(bots::x_of(static_cast<int>(bot->at)));
        positions.push_back(bots::y_of(static_cast<int>(bot->at)));
    }
    ctx.room("maze:" + arena.named).update("bots", positions);
}

void think(cs::Context &ctx) {
    std::map<std::uint64_t, std::vector<Bot *>> by_arena;
    for (auto *bot : ctx.where<Bot>()) by_arena[bot->arena.oid].push_back(bot);
    for (auto &[oid, guards] : by_arena) {
        if (auto *arena = ctx.get(cs::Ref<Arena>(oid))) think_in(ctx, *arena, guards);
    }
}

}  // namespace

CONNSERVER_PLUGIN("bots", "1.0.0") {
    plugin.kind<Visitor>();
    plugin.kind<Arena>();
    plugin.kind<Bot>();
    plugin.room("maze", CS_CLOSED);

    plugin.method("bots.enter", enter, "arena");
    plugin.method("bots.move", move, "x", "y").rate(20);
    plugin.internal("stand", stand, "visitor", "x", "y").create();
    plugin.method("bots.fill", fill, "arena", "count", cs::optional("seed", 1)).roles({"builder"});
    plugin.internal("filled", filled, "count", "seed").create();
    plugin.method("bots.report", report, "arena");
    plugin.internal("reported", reported).create();
    plugin.internal("was_caught", was_caught);
    plugin.every<Bot>("think", hz, think);
}
