# Connects to each HOST/PORT in the arguments, and prints "reached HOST/PORT MICROSECONDS" if its machine answers.
# A refusal is an answer: nothing listens there yet, but no firewall has dropped the packet.
export LC_ALL=C
for target; do
  # shellcheck disable=SC2016
  timeout 5 bash -c '
    start=${EPOCHREALTIME/./}
    true <"/dev/tcp/$0" && echo connected
    echo "took $((${EPOCHREALTIME/./} - start))"
  ' "$target" 2>&1 </dev/null | {
    output=$(cat)
    case $output in *connected* | *refused*) echo "reached $target ${output##* }" ;; esac
  } &
done
wait
