// Prints the silence timeout after round trips of several lengths. Needs -fno-access-control.
#include "connserver.hpp"

int main() {
  connserver::Client me;
  me.gateways = {"none://"};
  for (const double rtt : {2.5, 4.0, 0.5}) {
    me.server_clock_.sample(0, 5000, rtt);
    me.schedule_check();
    std::puts(std::to_string(me.silence_ms_).c_str());
  }
}
