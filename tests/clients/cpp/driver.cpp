// Carries out the steps of client_scenarios.toml and client_rooms.toml, like client_driver.js.
#include <chrono>
#include <cstdio>
#include <list>
#include <thread>

#include "connserver.hpp"
#include "vectors.hpp"

using connserver::Client;
using connserver::Reply;
using connserver::RoomPtr;
using connserver::Value;
using Answer = std::function<void(Value answer)>;

namespace {

double time_to_draw = 0;
Value::List changes;
std::vector<std::function<bool()>> waits;  // each returns true when it is done

Value ok(Value result) { return {{"ok", std::move(result)}}; }

Value answer_of(const Reply& reply, const Value& result) {
  if (reply.error.empty()) return ok(result);
  Value error{{"kind", reply.error == "refused" ? "Refused" : "CallError"},
              {"error", reply.error},
              {"reason", reply.reason},
              {"code", reply.code},
              {"retry_after_ms", reply.result["retry_after_ms"]},
              {"mayHaveRun", reply.may_have_run}};
  if (reply.error.compare(0, 8, "session_") == 0)
    error = {{"kind", "SessionOver"}, {"why", reply.error.substr(8)}, {"mayHaveRun", reply.may_have_run}};
  if (reply.error == "unreachable") error = {{"kind", "SessionOver"}, {"why", reply.error}};
  return {{"error", error}};
}

// Events of a client or room that no step has read yet.
struct Heard {
  Value::List events;
  std::string over;

  connserver::OnMissed missed(const char* kind) {
    return [this, kind](std::int64_t first, std::int64_t last, const std::string& cause) {
      events.push_back({{"kind", kind}, {"first", first}, {"last", last}, {"cause", cause}});
    };
  }
};

struct Player {
  Client client;
  Heard heard;
  std::list<Value> refusals;
  std::list<int> places;
  std::map<RoomPtr, Heard> rooms;

  Heard& listen(const RoomPtr& room) {
    const auto [found, is_new] = rooms.try_emplace(room);
    Heard& heard_there = found->second;
    if (!is_new) return heard_there;
    const std::string name = room->name;
    room->on_message = [&heard_there, name](const std::string& sender, const Value& fields,
                                            std::int64_t seq) {
      heard_there.events.push_back(
          {{"kind", "RoomMessage"}, {"room", name}, {"seq", seq}, {"sender", sender}, {"fields", fields}});
    };
    room->on_events_missed = [&heard_there, name](std::int64_t first, std::int64_t last,
                                                  const std::string& cause) {
      heard_there.events.push_back(
          {{"kind", "RoomGap"}, {"room", name}, {"first", first}, {"last", last}, {"cause", cause}});
    };
    room->on_left = [&heard_there, name](const std::string& why) {
      if (why == "closed" || why == "removed")
        heard_there.events.push_back({{"kind", "RoomLeft"}, {"room", name}, {"reason", why}});
      heard_there.over = why;
    };
    return heard_there;
  }
};

std::list<Player> players;  // all: a step can still wait for one of an earlier scenario
std::map<std::string, Player*> by_name;

void open(const Value& step, const Answer& answer) {
  Player& made = players.emplace_back();
  by_name[step["as"].text()] = &made;
  Client& client = made.client;
  Heard& heard = made.heard;
  client.gateways.clear();
  for (const Value& one : step["gateways"].list()) client.gateways.push_back(one.text());
  client.login_again = step["options"]["loginAgain"].truth();
  client.patience_s = step["options"]["patienceMs"].number() / 1000;
  client.compact = step["options"]["compact"].truth(true);
  client.keep = step["options"]["keep"].text();
  client.on_event = [&heard](const std::string& name, const Value& fields, std::int64_t number) {
    heard.events.push_back({{"kind", "DirectEvent"}, {"name", name}, {"number", number}, {"fields", fields}});
  };
  client.build = step["options"]["build"].integer();
  client.open_s = step["options"]["openMs"].number() / 1000;
  if (step["options"]["line"].truth()) client.on_waiting = [&made](int place) { made.places.push_back(place); };
  client.on_turned_away = [&made](const std::string& code, const std::string& reason, bool retries) {
    made.refusals.push_back({{"code", code}, {"reason", reason}, {"retries", retries}});
  };
  client.on_events_missed = heard.missed("EventsLost");
  client.on_logged_in_again = [&heard] { heard.events.push_back({{"kind", "LoggedInAgain"}}); };
  client.on_ended = [&heard](const std::string& error, const std::string&) { heard.over = error; };
  if (const double delay_s = step["options"]["tokenMs"].number() / 1000; delay_s > 0)
    client.fetch_token = [delay_s, tokens = std::make_shared<int>()](const Client::UseToken& use) {
      waits.push_back([use, number = ++*tokens, due = connserver::detail::seconds() + delay_s] {
        if (connserver::detail::seconds() < due) return false;
        use("t" + std::to_string(number));
        return true;
      });
    };
  client.open(step["user"].text(),
              [&client, answer](const Reply& reply) { answer(answer_of(reply, {{"user", client.user()}})); });
}

// Replies with the given number of events.
void take(const Player& player, Heard& from, std::size_t count, const Answer& answer) {
  waits.push_back([&player, &from, count, answer] {
    if (from.events.size() < count) {
      if (player.heard.over.empty()) return false;
      Reply over;
      over.error = player.heard.over;
      answer(answer_of(over, {}));
      return true;
    }
    const auto end = from.events.begin() + static_cast<std::ptrdiff_t>(count);
    answer(ok(Value::List(from.events.begin(), end)));
    from.events.erase(from.events.begin(), end);
    return true;
  });
}

void when_over(const Heard& heard, std::function<void()> then) {
  waits.push_back([&heard, then = std::move(then)] {
    if (!heard.over.empty()) then();
    return !heard.over.empty();
  });
}

// Makes concurrent calls, and returns the `field` of each result.
void many(int count, const char* field, const Answer& answer,
          const std::function<void(int number, connserver::OnReply)>& ask) {
  struct Replies {
    Value::List results;
    int left;
    Reply failed;
  };
  const auto replies =
      std::make_shared<Replies>(Replies{Value::List(static_cast<std::size_t>(count)), count, {}});
  for (int number = 0; number < count; number++) {
    ask(number, [=](const Reply& reply) {
      if (!reply.error.empty()) replies->failed = reply;
      replies->results[static_cast<std::size_t>(number)] = reply.result[field];
      if (--replies->left == 0) answer(answer_of(replies->failed, replies->results));
    });
  }
}

void carry_out(const Value& step, const Answer& answer) {
  const std::string& what = step["do"].text();
  if (what == "open") return open(step, answer);
  Player& player = *by_name[step["as"].text()];
  Client& client = player.client;
  const std::string &method = step["method"].text(), &field = step["field"].text(),
                    &text = step["text"].text();
  const auto all = [answer](const Reply& reply) { answer(answer_of(reply, reply.result)); };
  const auto nothing = [answer](const Reply& reply) { answer(answer_of(reply, {})); };

  if (what == "sign_in") return client.sign_in(method, step["fields"], all);
  if (what == "join") {
    Value fields = step["fields"];
    if (!step["history"].is_null()) fields.as_map()["history"] = step["history"];
    const auto done = [&player, answer, rest = step["rest"].truth()](const RoomPtr& room) {
      if (!room->error.empty())
        return answer(answer_of({room->error, room->reason, room->code, {}, false}, {}));
      Heard& heard = player.listen(room);
      const Value joined{{"room", room->name}, {"key", room->key}, {"shared", room->shared()}};
      if (!rest) return answer(ok(joined));
      when_over(heard, [&heard, answer, joined] {
        Value with_rest = joined;
        with_rest.as_map()["rest"] = heard.events;
        answer(ok(with_rest));
      });
    };
    if (!step["object"].is_null()) return client.watch(step["object"].text(), done);
    return client.join(step["room"].text(), fields, done);
  }

  const RoomPtr room = step["room"].is_null() ? nullptr : client.room(step["room"].text());
  Heard& heard = room ? player.listen(room) : player.heard;
  connserver::Shared* place = &client;
  if (room) place = room.get();
  if (step["state"].is_text()) place = &client.game_state(step["state"].text());
  if (what == "call" || what == "act") {
    if (room)
      room->call(method, step["fields"], all);
    else
      client.call(method, step["fields"], all);
  } else if (what == "shared") {
    answer(ok(place->shared()));
  } else if (what == "input") {
    answer(ok(room->input(method, step["fields"])));
  } else if (what == "now") {
    answer(ok({{"now", client.now()}, {"rtt", client.rtt()}}));
  } else if (what == "netcode") {
    answer(ok({{"ack", room->ack()}, {"tick_hz", room->tick_hz()}, {"send_hz", room->send_hz()}}));
  } else if (what == "watch") {
    place->on(field, [](const connserver::SharedChange& one) {
      changes.push_back({{"field", one.field},
                         {"key", one.key},
                         {"value", one.value},
                         {"old", one.old},
                         {"time", one.time}});
    });
    answer(ok({}));
  } else if (what == "changes") {
    answer(ok(std::exchange(changes, {})));
  } else if (what == "smooth") {
    time_to_draw = step["at"].number();
    connserver::Shared::clock = [] { return time_to_draw; };
    std::map<std::string, double, std::less<>> angles;
    for (const auto& [name, turn] : step["angles"].map()) angles[name] = turn.number();
    if (step["snap"].is_null()) return answer(ok(room->smooth(field, angles)));
    connserver::detail::Properties fields;
    for (const Value& name : step["properties"].list()) fields.insert(name.text());
    answer(ok(room->smooth(field, angles, fields, step["snap"].number())));
  } else if (what == "send" && !step["count"].is_null()) {
    many(static_cast<int>(step["count"].integer()), "seq", answer, [&](int number, connserver::OnReply done) {
      room->send({{"text", text + std::to_string(number)}}, std::move(done));
    });
  } else if (what == "send") {
    room->send({{"text", text}},
               [answer](const Reply& reply) { answer(answer_of(reply, reply.result["seq"])); });
  } else if (what == "repeat") {
    many(static_cast<int>(step["count"].integer()), "value", answer,
         [&](int, connserver::OnReply done) { client.call(method, {}, std::move(done)); });
  } else if (what == "update") {
    room->update(step["key"].text(), step["value"], nothing);
  } else if (what == "who") {
    room->who([answer](const Reply& reply) { answer(answer_of(reply, reply.result["members"])); });
  } else if (what == "leave") {
    room->leave(nothing);
  } else if (what == "read" || what == "told") {
    take(player, heard, static_cast<std::size_t>(step["count"].integer()), answer);
  } else if (what == "rest") {
    when_over(heard, [&heard, answer, all, room, method] {
      if (method.empty())
        answer(ok(heard.events));
      else
        room->call(method, {}, all);
    });
  } else if (what == "state") {
    waits.push_back([room, answer, wanted = step["gives"]] {
      Value values = Value::Map();
      for (const auto& [key, by] : room->shared().map())
        if (!by.map().empty()) values.as_map()[key] = by;
      if (values == wanted) answer(ok(values));
      return values == wanted;
    });
  } else if (what == "turned_away") {
    waits.push_back([&player, answer] {
      if (player.refusals.empty()) return false;
      answer(ok(player.refusals.front()));
      player.refusals.pop_front();
      return true;
    });
  } else if (what == "waiting") {
    waits.push_back([&player, answer] {
      if (player.places.empty()) return false;
      answer(ok(player.places.front()));
      player.places.pop_front();
      return true;
    });
  } else if (what == "apart") {
    waits.push_back([&client, answer] {
      if (client.state() == connserver::State::ready) return false;
      answer(ok({}));
      return true;
    });
  } else if (what == "close") {
    client.close();
    waits.push_back([&client, answer] {
      if (client.state() != connserver::State::closed) return false;
      answer(ok({}));
      return true;
    });
  } else {
    answer({{"error", {{"kind", "bug"}, {"message", "no step " + what}}}});
  }
}

}  // namespace

int main(int count, char** arguments) {
  if (count < 2) return 2;
  if (std::string(arguments[1]) == "vectors") return vectors::run(), 0;
  connserver::WebSocket control(arguments[count - 1]);
  std::string text;
  while (control.failure.empty()) {
    control.poll();
    if (control.receive(text)) {
      const Value step = Value::parse(text).value_or(Value());
      carry_out(step, [&control, number = step["number"]](Value answer) {
        answer.as_map()["number"] = number;
        control.send(answer.json());
      });
    }
    for (Player& player : players) player.client.update();
    for (std::size_t at = 0; at < waits.size();) {
      const std::function<bool()> wait = waits[at];  // it can add others
      if (wait())
        waits.erase(waits.begin() + static_cast<std::ptrdiff_t>(at));
      else
        at++;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  std::fprintf(stderr, "the test has ended: %s\n", control.failure.c_str());
}
