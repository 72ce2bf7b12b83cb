// Reads netcode_vectors.json, and prints the results of each step. The library has no prediction.
#pragma once

#include "connserver.hpp"

namespace vectors {

using connserver::Value;

inline double local_time = 0;

/// A connection in memory.
struct FakeGateway final : connserver::Transport {
  std::deque<std::string> frames;
  std::string last_sent;

  void poll() override {}
  bool is_open() const override { return true; }
  void send(std::string_view text) override { last_sent = text; }
  bool receive(std::string& text) override {
    if (frames.empty()) return false;
    text = frames.front();
    frames.pop_front();
    has_heard = true;
    return true;
  }
};

inline Value clock_step(connserver::detail::ServerClock& clock, const Value& step) {
  if (step["time"].is_null()) return {{"now", clock.read(step["at"].number())}, {"rtt", clock.rtt()}};
  clock.sample(step["sent_at"].number(), step["time"].number(), step["at"].number());
  return Value::Map();
}

inline Value room_step(connserver::Client& client, FakeGateway& gateway, const Value& step) {
  local_time = step["at"].number();
  const connserver::RoomPtr room = client.room("match:a");
  if (step["smooth"].is_text()) {
    connserver::detail::Angles angles;
    connserver::detail::Properties fields;
    for (const auto& [name, turn] : step["options"]["angles"].map()) angles[name] = turn.number();
    for (const Value& name : step["options"]["fields"].list()) fields.insert(name.text());
    const std::string& field = step["smooth"].text();
    if (const Value& snap = step["options"]["snap"]; snap.is_number())
      return {{"expect", room->smooth(field, angles, fields, snap.number())},
              {"render_time", room->render_time()}};
    const bool has_fields = step["options"]["fields"].is_list();
    return {{"expect", has_fields ? room->smooth(field, angles, fields) : room->smooth(field, angles)},
            {"render_time", room->render_time()}};
  }
  if (step["input"].is_text()) {
    const std::int64_t number = room->input(step["input"].text(), step["args"]);
    return {{"number", number}, {"render_time", (*Value::parse(gateway.last_sent))[4]}};
  }
  if (step["receive"].is_map()) gateway.frames.push_back(step["receive"].json());
  client.update();
  return Value::Map();
}

/// Whether a client whose clock has settled asks for the time a second later, after an update `ahead` of it.
inline bool rechecks_clock(double ahead) {
  auto connection = std::make_unique<FakeGateway>();
  FakeGateway& gateway = *connection;
  connserver::Client client;
  const auto deliver = [&](const Value& message) {
    gateway.frames.push_back(message.json());
    client.update();
  };
  const auto read_clock = [&] {
    gateway.last_sent = "{}";
    client.now();
    return *Value::parse(gateway.last_sent);
  };
  client.connect = [&](const std::string&) { return std::move(connection); };
  client.open("ann");
  deliver({{"msg", "login"}, {"status", 0}, {"user", "ann"}, {"resume", "token"}});
  for (local_time = 0; local_time <= 200; local_time += 10)
    deliver({{"msg", "time"}, {"status", 0}, {"id", read_clock()["id"]}, {"time", 5000 + local_time}});
  local_time = 201;
  deliver({{"msg", "room.shared"}, {"room", "match:a"}, {"t", 5201 + ahead}});
  return read_clock()["msg"].text() == "time";
}

inline void run() {
  std::string text;
  for (int next = std::getchar(); next != EOF; next = std::getchar()) text += static_cast<char>(next);
  const Value all = *Value::parse(text);
  connserver::Shared::clock = [] { return local_time; };
  if (rechecks_clock(0) || !rechecks_clock(300)) {
    std::fputs("a clock sample must be due after an update from the future, and only then\n", stderr);
    std::exit(1);
  }
  for (const Value& scenario : all["clock"].list()) {
    connserver::detail::ServerClock clock;
    for (const Value& step : scenario["steps"].list()) std::puts(clock_step(clock, step).json().c_str());
  }
  for (const Value& scenario : all["rooms"].list()) {
    auto connection = std::make_unique<FakeGateway>();
    FakeGateway& gateway = *connection;
    gateway.frames.push_back(R"({"msg":"login","status":0,"user":"ann","resume":"token"})");
    connserver::Client client;
    client.connect = [&](const std::string&) { return std::move(connection); };
    client.open("ann");
    client.update();
    for (const Value& step : scenario["steps"].list())
      std::puts(room_step(client, gateway, step).json().c_str());
  }
}

}  // namespace vectors
