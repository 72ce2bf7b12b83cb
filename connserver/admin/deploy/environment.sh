# Creates a virtual environment that contains its own Python, from conda-forge, on Debian or Ubuntu:
#   environment.sh DIRECTORY [LOCK]
# LOCK is one of the files in requirements/. Nothing but the environment uses this Python, so it never changes under a
# running service, and is deleted with the environment.
set -eu
umask 022
here=$(dirname "$0")
environment=$(realpath -m "$1")
lock=${2:-$here/../../../requirements/base.lock}
python=$environment/python
bootstrap=$environment/bootstrap

fail() { echo "$1" >&2; exit 1; }
[ ! -e "$environment" ] || fail "$environment already exists; choose another directory, or delete it if nothing uses it."
/usr/bin/python3 -c 'import ensurepip' 2>/dev/null || fail "The system's Python lacks venv; run: apt-get install python3-venv"
trap 'rm -rf "$environment"' EXIT
trap 'exit 1' HUP INT TERM

# The system's Python only runs the conda client.
/usr/bin/python3 -m venv "$bootstrap"
sed -n '/^py-rattler==/,/[^\\]$/p' "$lock" >"$bootstrap/rattler.txt"
"$bootstrap/bin/pip" install -q --disable-pip-version-check --only-binary=:all: --require-hashes -r "$bootstrap/rattler.txt"
"$bootstrap/bin/python" -I "$here/../../storage/conda.py" "$python" >/dev/null
rm -r "$bootstrap"

# Use the system's certificate authorities and time zones, which its administrator and its updates maintain.
rm -r "$python/ssl/cert.pem" "$python/ssl/certs" "$python/share/zoneinfo"
ln -s /etc/ssl/certs/ca-certificates.crt "$python/ssl/cert.pem"
ln -s /etc/ssl/certs "$python/ssl/certs"
ln -s /usr/share/zoneinfo "$python/share/zoneinfo"
# The service's account cannot write bytecode here, and packages may contain group-writable files.
"$python/bin/python3" -I -m compileall -qq -j0 "$python/lib" || true
chmod -R go=rX "$python"

"$python/bin/python3" -I -m venv "$environment"
"$environment/bin/python" -I "$here/orjson_wheel.py" "$lock"
trap - EXIT
