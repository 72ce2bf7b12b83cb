// Applies the messages on standard input, and prints what a listener is told. Needs -fno-access-control.
#include <iostream>

#include "connserver.hpp"

int main() {
  connserver::Client client;
  const auto room = client.room("a");
  room->on("log", [](const connserver::SharedChange& change) {
    std::cout << '[' << change.old.json() << ',' << change.value.json() << "]\n";
  });
  for (std::string line; std::getline(std::cin, line); client.update())
    room->connserver::Shared::change(*connserver::Value::parse(line));
}
