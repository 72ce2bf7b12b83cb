# Describes this server for the deployment of the cluster $1, and changes nothing.
# Prints fields that end with a NUL: a marker, then KEY=VALUE, then the output of sha256sum.
set -eu
home=/opt/connserver-$1
if [ -f "$home/lock" ] && ! flock -n "$home/lock" true; then
  echo "Another deployment is running on the server; waiting for it to end." >&2
  flock "$home/lock" true
fi
field() { printf '%s=%s\0' "$1" "$2"; }
printf '\0connserver-survey\0'
field system "$(. /etc/os-release && echo "$PRETTY_NAME")"
field apt "$(command -v apt-get)"
field systemd "$([ -d /run/systemd/system ] && echo yes)"
python=$(/usr/bin/python3 -V 2>/dev/null | grep -o '3\.[0-9]*' | head -n 1)
field python "$python"
field command "$(sed -n 's/^ExecStart=//p' "/etc/systemd/system/connserver-$1.service" 2>/dev/null)"
field data "$(ls "/var/lib/connserver/$1"/*/placement 2>/dev/null)"
field environments "$(ls "$home"/environments/*/".complete-$python" 2>/dev/null)"
field services "$(ls /etc/systemd/system/connserver-*.service 2>/dev/null)"
field listening "$(grep -hs ' 0A ' /proc/net/tcp /proc/net/tcp6)"
field record "$(cat "$home/deployed.json" 2>/dev/null)"
if cd "$home/game" 2>/dev/null; then find . -type f -exec sha256sum -z {} +; fi
