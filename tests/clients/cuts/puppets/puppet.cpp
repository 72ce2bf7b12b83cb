// The puppet of the C++ library. player.py describes its commands and reports.
#include <arpa/inet.h>

#include "connserver.hpp"

using namespace connserver;

static int control;

class Player {
 public:
  Client client;

  void execute(const Value& command) {
    const std::string verb = command["verb"].text();
    const std::string name = command["name"].text();
    const Value fields = command["fields"];
    const int id = command["id"].integer();
    const RoomPtr room = views_[command["view"].integer()];
    const auto done = [this, id](const Reply& reply) { answer(id, reply.error, reply.result); };
    const auto joined = [this, id](const RoomPtr& found) {
      answer(id, found->error, found->error.empty() ? add_view(found) : 0);
    };
    if (verb == "open") {
      configure(command);
      client.open(name, done);
    } else if (verb == "join") {
      client.join(name, fields, joined);
    } else if (verb == "watch") {
      client.watch(name, joined);
    } else if (verb == "call" && room) {
      room->call(name, fields, done);
    } else if (verb == "call") {
      client.call(name, fields, done);
    } else if (verb == "leave") {
      room->leave(done);
    } else if (verb == "close") {
      client.close();
      report("result", id, {});
    } else {
      Value::List states;
      for (const RoomPtr& view : views_) states.push_back(view ? view->shared() : client.shared());
      report("result", id, states);
    }
  }

 private:
  void report(const char* kind, int about, const Value& value) {
    const Value fields = {{"player", name_}, {"kind", kind}, {"about", about}, {"value", value}};
    const std::string line = fields.json() + "\n";
    ::send(control, line.data(), line.size(), 0);
  }

  void answer(int id, const std::string& error, const Value& result) {
    if (error.empty()) return report("result", id, result);
    report("error", id, error);
  }

  void configure(const Value& command) {
    name_ = command["player"].text();
    client.gateways.clear();
    for (const Value& gateway : command["fields"]["gateways"].list()) client.gateways.push_back(gateway.text());
    client.login_again = true;
    client.patience_s = 60;
    client.open_s = 60;
    client.on_logged_in_again = [this] { report("login", 0, {}); };
    client.on_ended = [this](auto& error, auto&) { report("left", 0, Value::List{error, Value::Map()}); };
    listen(0, client.on_event, client.on_events_missed);
  }

  void listen(int number, OnEvent& received, OnMissed& missed) {
    received = [this, number](auto&, auto& fields, auto) { report("event", number, fields["tag"]); };
    missed = [this, number](auto first, auto last, auto& cause) {
      report("gap", number, Value::List{first, last, cause});
    };
  }

  int add_view(const RoomPtr& room) {
    const int number = std::find(views_.begin(), views_.end(), room) - views_.begin();
    if (number < int(views_.size())) return number;
    views_.push_back(room);
    listen(number, room->on_message, room->on_events_missed);
    room->on("slots", [this, number](const SharedChange& change) {
      report("entry", number, Value::List{change.key, change.value});
    });
    room->on_left = [this, number](auto& reason) {
      report("left", number, Value::List{reason, views_[number]->shared()});
    };
    return number;
  }

  std::string name_;
  std::vector<RoomPtr> views_{nullptr};  // view 0 is the client
};

int main(int, char** arguments) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(std::atoi(arguments[1]));
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  control = ::socket(AF_INET, SOCK_STREAM, 0);
  if (::connect(control, reinterpret_cast<sockaddr*>(&address), sizeof address)) return 1;
  const int enabled = 1;
  setsockopt(control, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);

  std::map<std::string, Player> players;
  std::string unread;
  while (true) {
    char data[65536];
    const auto size = ::recv(control, data, sizeof data, MSG_DONTWAIT);
    if (size == 0) return 0;
    if (size > 0) unread.append(data, size);
    for (size_t end; (end = unread.find('\n')) != unread.npos; unread.erase(0, end + 1)) {
      const Value command = *Value::parse(unread.substr(0, end));
      players[command["player"].text()].execute(command);
    }
    for (auto& [name, player] : players) player.client.update();
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}
