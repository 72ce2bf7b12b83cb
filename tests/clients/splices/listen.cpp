// Applies the messages on standard input; see test_splices.py. Needs -fno-access-control.
#include <iostream>

#include "connserver.hpp"

using connserver::Value;

static std::size_t allocations = 0;
void* operator new(std::size_t size) { return allocations++, std::malloc(size); }
void operator delete(void* memory) noexcept { std::free(memory); }
void operator delete(void* memory, std::size_t) noexcept { std::free(memory); }

int main() {
  connserver::Client client;
  const auto room = client.room("a");
  std::vector<connserver::SharedChange> changes;
  for (const char* field : {"log", "bags"}) room->on(field, [&](const auto& change) { changes.push_back(change); });
  std::vector<std::size_t> allocated;
  for (std::string line; std::getline(std::cin, line);) {
    const Value message = *Value::parse(line);
    allocations = 0;
    room->connserver::Shared::change(message);
    allocated.push_back(allocations);
    if (allocated.size() % 4 != 0) client.update();  // some changes wait until after the next message
  }
  client.update();
  for (const auto& change : changes)
    std::cout << Value(Value::List{change.key, change.old, change.value}).json() << '\n';
  std::cout << Value(Value::List{room->shared(), allocated[2] < 100}).json() << '\n';
}
