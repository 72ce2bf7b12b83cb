# Describes this server for the deployment of the cluster $1, and changes nothing. $2 is status_probe.py.
# Prints fields that end with a NUL: KEY=VALUE, then the output of sha256sum.
set -eu
home=/opt/connserver-$1
if [ -f "$home/lock" ] && ! flock -n "$home/lock" true; then
  echo "Another deployment is running on the server; waiting for it to end." >&2
  flock "$home/lock" true
fi
field() { printf '%s=%s\0' "$1" "$2"; }
field system "$(. /etc/os-release && echo "$PRETTY_NAME")"
field apt "$(command -v apt-get)"
field systemd "$([ -d /run/systemd/system ] && echo yes)"
field python "$(/usr/bin/python3 -V 2>/dev/null)"
# Clones of an image share their machine ID, and containers their boot ID.
field identity "$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
field addresses "$(hostname -I)"
field cores "$(nproc)"
command=$(sed -n 's/^ExecStart=//p' "/etc/systemd/system/connserver-$1.service" 2>/dev/null || true)
field command "$command"
state=$(echo "$command" | sed -n 's|.* --state-dir \(/[^ ]*\).*|\1|p')
state=${state:-/var/lib/connserver}/$1
field data "$(ls "$state"/*/placement 2>/dev/null)"
for file in "$state"/*/placement "$state"/*/settings; do
  [ ! -f "$file" ] || field "node/${file#"$state"/}" "$(tr -d '\0' <"$file")"
done
settings=$home/game/cluster.toml
field settings "$(base64 "$settings" 2>/dev/null)"
field local "$(cat "$home/game/local.toml" 2>/dev/null)"
if [ -n "$command" ]; then
  field status "$("${command%% *}" -P -c "$2" "$settings" </dev/null 2>/dev/null)"
fi
field environments "$(ls "$home"/environments/*/.complete 2>/dev/null)"
field services "$(ls /etc/systemd/system/connserver-*.service 2>/dev/null)"
field listening "$(grep -hs ' 0A ' /proc/net/tcp /proc/net/tcp6)"
field record "$(cat "$home/deployed.json" 2>/dev/null)"
if cd "$home/game" 2>/dev/null; then find . -type f -exec sha256sum -z {} +; fi
