# Connects to each HOST/PORT in the arguments, and prints "reached HOST/PORT MICROSECONDS" if that succeeds.
export LC_ALL=C
for target; do
  # shellcheck disable=SC2016
  timeout 5 bash -c '
    start=${EPOCHREALTIME/./}
    true <"/dev/tcp/$0" && echo "reached $0 $((${EPOCHREALTIME/./} - start))"
  ' "$target" 2>/dev/null </dev/null &
done
wait
