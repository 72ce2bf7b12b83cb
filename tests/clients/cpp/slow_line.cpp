// The driver of tests/clients/slow_lines.py.
#include <iostream>

#include "connserver.hpp"

using connserver::Value;

static Value frame;
static Value::List sent, events;
static std::deque<std::string> inbox;
static int connections = 0;

// Takes the place of the standard library's definition.
std::chrono::steady_clock::time_point std::chrono::steady_clock::now() noexcept {
  // The extra microsecond keeps the library from rounding down to the previous millisecond.
  return time_point(milliseconds(frame["ms"].integer()) + microseconds(1));
}

struct FakeTransport final : connserver::Transport {
  const int number = ++connections;

  void poll() override {}
  bool is_open() const override { return frame["open"].integer() == number; }
  void send(std::string_view text) override { sent.push_back(std::string(text)); }

  bool receive(std::string& text) override {
    if (inbox.empty()) return false;
    text = inbox.front();
    inbox.pop_front();
    has_heard = true;
    return true;
  }
};

int main() {
  connserver::Client me;
  me.connect = [](const std::string&) { return std::make_unique<FakeTransport>(); };
  me.login_again = true;
  me.open("ann");
  me.join("table", {}, [](const connserver::RoomPtr& room) {
    room->on_message = [](const std::string&, const Value& fields, std::int64_t) { events.push_back(fields["text"]); };
    room->on_left = [](const std::string& why) { events.push_back(why); };
  });
  for (std::string line; std::getline(std::cin, line);) {
    frame = *Value::parse(line);
    for (const Value& text : frame["receive"].list()) inbox.push_back(text.text());
    me.update();
    inbox.clear();
    if (!frame["upload"].text().empty()) me.call("save", {{"text", frame["upload"]}});
    const Value report = {
        {"connections", connections}, {"sent", std::exchange(sent, {})}, {"events", std::exchange(events, {})}};
    std::cout << report.json() << std::endl;
  }
}
