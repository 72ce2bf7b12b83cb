// See test_values.py.
#include "connserver.hpp"

using connserver::Reply;
using connserver::Value;

// The compiler refuses these.
static_assert(!std::is_convertible_v<char, Value> && !std::is_convertible_v<int*, Value>);
static_assert(!std::is_convertible_v<std::vector<bool>, Value> && !std::is_convertible_v<std::map<int, int>, Value>);

int main(int, char** arguments) {
  char text[] = "a";
  const Value::Map cases = {
      {"list", Value::List{1, text, nullptr, true}}, {"largest", std::uint64_t{9007199254740991}}, {"large", 1e21},
      {"sum", 0.1 + 0.2}, {"tiny", -1.2345678901234567e-30}, {"whole", 1e16}, {"float", 0.1f},
      {"huge", std::int64_t{-9007199254740993}}, {"uint64", Value::List{UINT64_MAX}}, {"nan", NAN},
      {"infinity", {{"a", INFINITY}}}, {"latin", "\xE9"}, {"nul", std::string("a\0b", 3)}};
  connserver::Client client;
  connserver::RoomPtr room;
  Value told;
  const auto until = [&](auto is_done) {
    for (; !is_done(); std::this_thread::sleep_for(std::chrono::milliseconds(1))) client.update();
  };
  const auto call = [&](const char* method, Value fields) {
    std::optional<Reply> answer;
    room->call(method, fields, [&](const Reply& reply) { answer = reply; });
    until([&] { return answer.has_value(); });
    return *answer;
  };
  const auto note = [&](const std::string& name, Value value, const std::string& field = "value") {
    if (!call("mirror.call", {{"name", name}, {field, value}}).error.empty())
      call("mirror.call", {{"name", name}, {"value", "refused"}});
  };
  client.gateways = {arguments[1]};
  client.on_event = [&](const std::string&, const Value& fields, std::int64_t) { told = fields["maps"]; };
  client.open("cpp");
  client.join("mirror:cpp", {}, [&](const connserver::RoomPtr& joined) { room = joined; });
  until([&] { return room != nullptr; });
  for (const auto& [name, value] : cases) {
    note(name, value);
    room->input("mirror.input", {{"name", name}, {"value", value}});
  }
  for (const char* name : {"msg", "id", "room"}) note(name, "mine", name);
  note("no map", call("mirror.seen", 5).error.empty() ? "accepted" : "refused");
  Value::List results;
  for (const double count = call("mirror.fill", {}).result["result"].number(); results.size() < count;)
    results.push_back(call("mirror.get", {{"index", results.size()}}).result);
  note("results", results);
  room->input("mirror.input", {{"name", "end"}});
  until([&] { return told.is_list() && room->shared()["is_done"].truth() && room->shared()["fast"]["maps"].is_list(); });
  note("event", told);
  note("state", room->shared()["kept"]);
  note("fast", room->shared()["fast"]["maps"]);
}
