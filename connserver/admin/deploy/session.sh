# Runs commands one after another, for as long as one SSH connection lasts. Needs bash.
#
# A request is a line "VERB COUNT", and the COUNT words of a command, each ended by a NUL:
#   run    Its input follows in chunks, each after a line with its size. The size 0 ends it.
#   guard  It runs when the connection has ended, or has been silent for $1 seconds between two commands.
# An empty line is a heartbeat. The login and each request are answered with a status line.
unset TMOUT
trap : HUP PIPE
guard=()

report() { printf '\0connserver-status %s %s\n' "$1" "$2"; }

copy_input() {
  while read -r size; do
    [ "$size" != 0 ] || return 0
    dd bs="$size" count=1 iflag=fullblock status=none 2>/dev/null || break
  done
  return 1
}

report 0 0
while read -r verb count; do
  [ -n "$verb" ] || continue
  words=()
  while [ "${#words[@]}" -lt "$count" ]; do
    IFS= read -rd '' word || break 2
    words+=("$word")
  done
  if [ "$verb" = guard ]; then
    guard=("${words[@]}")
    TMOUT=$1 # limits every `read`; sshd can take hours to notice a laptop that has lost its network
    report 0 0
    continue
  fi
  copy_input | "${words[@]}"
  statuses=("${PIPESTATUS[@]}")
  report "${statuses[@]}" 2>/dev/null
  [ "${statuses[0]}" = 0 ] || break # the rest of the input must not be taken for requests
done
[ "${#guard[@]}" = 0 ] || setsid --fork "${guard[@]}" </dev/null >/dev/null 2>&1
