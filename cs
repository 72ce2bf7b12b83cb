#!/bin/sh
# Runs cs-cluster from this clone: ./cs new gems    ./cs up cluster.toml    ./cs status
# `./cs test [--slow] [pytest arguments]` runs ConnServer's own tests; in a game's directory, that game's tests.
# The first call installs everything into .venv, and so does the first call after requirements.lock has changed.
# Extras are added on first use: `dev` for ConnServer's own tests, `world` and `providers` for a game that imports that
# package of connserver, and `debug` for `dev --debug` and `profile`. `./cs --install-world` and so on add them in advance.
# A game's own libraries, from its requirements.txt or pyproject.toml, are added by the commands that load its plugins.
# PYTHON=/path/to/python selects the Python; the default is python3, or python3.X if that is too old.
set -eu
home=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
venv=$home/.venv
made=$venv/.made-$({ echo "$home"; cat "$home/requirements.lock" "$home/pyproject.toml"; } | cksum | tr ' ' -)
is_in_game() {
  [ ! . -ef "$home" ] || return 1
  for file in pytest.ini ../pytest.ini cluster.toml plugin.toml plugin/plugin.toml; do [ ! -e "$file" ] || return 0; done
  return 1
}
own_tests=false
[ "${1-}" != test ] || is_in_game || own_tests=true
imports_extra() {
  [ ! "$1" -ef "$home" ] &&
    grep -qsE "^(from|import) connserver\\.$extra" "$1"/*.py "$1"/plugin/*.py "$1"/plugins/*/*.py
}
needs_extra() {
  # The marker outlives the stamps, so that a new lock file does not take the libraries away from a stored plugin.
  [ "${1-}" != "--install-$extra" ] && [ ! -e "$venv/.$extra" ] || return 0
  for word in . "${CS_CLUSTER-}" "$@"; do
    case $word in *.toml) word=$(dirname -- "${word#--cluster=}") ;; esac
    [ ! -d "$word" ] || case $word in /*) ! imports_extra "$word" ;; *) ! imports_extra "./$word" ;; esac || return 0
  done
  return 1
}
game_extras='world providers'
needed_by_game() { for extra in $game_extras; do ! needs_extra "$@" || echo "$extra"; done; }
command_line() {  # skips to the command, because `profile` may also be the name of a plugin or an object
  while :; do
    case ${1-} in --cluster | --state-dir | --node) shift ;; --install-debug) break ;; -*) ;; *) break ;; esac
    [ $# = 0 ] || shift
  done
  printf '%s ' "$*"
}
needs_debug() {
  case $(command_line "$@") in "--install-debug "* | "profile "* | dev*" --debug"*) return 0 ;; esac
  return 1
}
declares_libraries() {
  [ ! "$1" -ef "$home" ] || return 1
  for folder in "$1" "$1"/* "$1"/plugins/*; do
    [ ! -e "$folder/requirements.txt" ] && [ ! -e "$folder/pyproject.toml" ] || return 0
  done
  return 1
}
install_libraries() {  # prints a line if it has installed any. A failure stops nothing: the game may run without them
  game=${CS_CLUSTER:-cluster.toml}
  [ -e "$game" ] || [ ! -e ../cluster.toml ] || [ ! -e ../pytest.ini ] || game=../cluster.toml
  for word; do
    shift
    case $word in *.toml) game=${word#--cluster=} ;; esac
    if [ -e "$word/plugin.toml" ] && declares_libraries "$word"; then set -- "$@" "$word"; fi
  done
  game_folder=$(dirname -- "$game")
  if declares_libraries "$game_folder"; then
    for file in "$game" "$game_folder"/plugin.toml "$game_folder"/*/plugin.toml "$game_folder"/plugins/*/plugin.toml; do
      [ -e "$file" ] || continue  # otherwise it is some other project's directory
      if [ -e "$game" ]; then set -- "$game" "$@"; else set -- "$game_folder" "$@"; fi
      break
    done
  fi
  [ $# = 0 ] || CONNSERVER_CALLED_AS=$0 "$venv/bin/cs-cluster" install --quiet -- "$@" </dev/null ||
    say "continuing with the libraries that are installed"
}
extras=''
if $own_tests; then
  extras=dev
else
  extras=$(needed_by_game "$@")
  ! needs_debug "$@" || extras="$extras debug"
fi
stamp() { echo "$made-$(cksum <"$home/requirements-$1.lock" | tr ' ' -)"; }
is_usable() { [ -e "$made" ] && [ -x "$venv/bin/python" ]; }
is_made() {
  for extra in $extras; do [ -e "$(stamp "$extra")" ] || return 1; done
  is_usable
}
say() { echo "cs: $*" >&2; }
if ! is_made && [ -x "$venv/bin/cs-cluster" ]; then
  # `down` must work before an installation, which can fail.
  for word; do [ "$word" != down ] || CONNSERVER_CALLED_AS=$0 exec "$venv/bin/cs-cluster" "$@"; done
fi
if ! is_made; then
  case $(uname -s) in MINGW* | MSYS* | CYGWIN*)
    say "ConnServer does not run on Windows itself; run it in WSL: https://learn.microsoft.com/windows/wsl/install"
    exit 1 ;;
  esac
  if [ -e "$venv" ]; then target=$venv; else target=$home; fi
  [ -w "$target" ] ||
    { say "cannot install, because $target is not writable; run this as its owner, or in a clone of your own"; exit 1; }
  find_python() {  # the python3 of macOS and of older Linux distributions is too old
    for name in python3 python3.14 python3.13 python3.12 python3.11; do
      "$name" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && { echo "$name"; return; }
    done
    echo python3
  }
  prefer_optimized() (  # pyenv's builds lack profile-guided optimization, and take a tenth more time
    name=$("$1" -c 'import sys; sys.stdout.write("python%d.%d" % sys.version_info[:2])' 2>/dev/null) || name=
    is_optimized() {  # distributions optimize their builds without that option
      "$1" -c 'import sys, sysconfig, ensurepip
sys.exit(sys.base_prefix != "/usr" and "--enable-optimizations" not in sysconfig.get_config_var("CONFIG_ARGS"))'
    } 2>/dev/null
    IFS=:
    is_optimized "$1" || for folder in $PATH; do
      ! is_optimized "$folder/$name" || { echo "$folder/$name"; exit; }
    done
    echo "$1"
  )
  python=${PYTHON:-$(prefer_optimized "$(find_python)")}
  command -v "$python" >/dev/null || { say "there is no $python; install Python 3.11 or newer"; exit 1; }
  exec 9<"$home/requirements.lock"  # the lock below is on this descriptor, so it ends with this shell
  "$python" -c 'import fcntl, glob, subprocess, sys, sysconfig
if sys.version_info < (3, 11): sys.exit("cs: Python 3.11 or newer is needed; PYTHON=/path/to/python names one")
if "musl" in str(sysconfig.get_config_var("SOABI")): sys.exit("cs: this needs a Linux with glibc; Alpine has musl")
def command_lines():
    if sys.platform != "linux":
        yield from subprocess.run(["ps", "-axww", "-o", "command="], capture_output=True).stdout.splitlines()
    for file in glob.glob("/proc/[0-9]*/cmdline"):
        try: yield open(file, "rb").read().replace(b"\0", b" ")
        except OSError: pass
def is_cluster(line):
    words = line.decode(errors="replace")
    if not sys.argv[1] or not words.startswith(sys.argv[1] + " "): return False
    return any(word in words for word in ("connserver.supervisor.forkserver", " -m gossip cs:"))
if any(map(is_cluster, command_lines())): sys.exit("""cs: a cluster is running from this directory, whose files have \
changed. Put the new version into a directory of its own and run `./cs upgrade` there, or stop the cluster: ./cs down""")
try: fcntl.flock(9, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    print("cs: another process is installing, waiting for it", file=sys.stderr); fcntl.flock(9, fcntl.LOCK_EX)' \
    "$(is_usable || echo "$venv/bin/python")"
  # --no-deps because the lock is complete, --no-compile because Python compiles on import: twice as fast.
  pip() { "$venv/bin/python" -m pip install -q --disable-pip-version-check --no-deps --no-compile "$@" >&2; }
  if ! is_usable; then
    if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
      package=$("$python" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])') sudo='sudo -n'
      [ "$(id -u)" != 0 ] || sudo=''
      say "Python's venv module is missing, installing $package"
      { $sudo apt-get update -q && $sudo apt-get install -yq --no-install-recommends "$package"; } </dev/null >&2 ||
        { say "the installation failed; run as root: apt-get install $package"; exit 1; }
    fi
    say "installing into $venv, once; this takes about 20 seconds"
    rm -f "$venv"/.made-*  # first, so that an interrupted installation does not count as complete
    kept=$(for extra in $game_extras; do [ ! -e "$venv/.$extra" ] || echo "$extra"; done)
    "$python" -m venv --clear "$venv" >&2
    for extra in $kept; do : >"$venv/.$extra"; done
    pip --require-hashes -r "$home/requirements.lock"
    pip --no-build-isolation -e "$home"
    : >"$made"
  fi
  for extra in $extras; do
    [ ! -e "$(stamp "$extra")" ] || continue
    say "installing the extra connserver[$extra], once"
    pip --require-hashes -r "$home/requirements-$extra.lock"
    case " $game_extras " in *" $extra "*) : >"$venv/.$extra" ;; esac
    : >"$(stamp "$extra")"
  done
  exec 9<&-
fi
for extra in $extras; do [ "${1-}" != "--install-$extra" ] || { say "connserver[$extra] is installed"; exit 0; }; done
# Without bytecode, every process would compile all modules again: a second for each start and each command.
unset PYTHONDONTWRITEBYTECODE
case " $* " in *" node join "*)
  # The game arrives with this command, which refuses to join without its extras, and can be repeated.
  CONNSERVER_CALLED_AS=$0 "$venv/bin/cs-cluster" "$@" && status=0 || status=$?
  [ "$status" -le 1 ] || exit "$status"
  installed=$(install_libraries "$@")
  [ "$status" = 1 ] && extras=$(needed_by_game "$@") && { [ -n "$installed" ] || ! is_made; } || exit "$status"
  say "this game needs more libraries; adding them, and joining again"
  exec "$0" "$@" ;;
esac
! $own_tests || { shift; cd "$home"; exec "$venv/bin/python" -m pytest "$@"; }
case $(command_line "$@") in
  *" --help "* | *" --print "*) ;;
  "up "* | "dev "* | "test "* | "check "* | "types "* | "upgrade "* | "restore "* | "service install "* | \
    "plugin attach "* | "plugin check "* | "plugin reload "*) install_libraries "$@" >&2 ;;
esac
CONNSERVER_CALLED_AS=$0 exec "$venv/bin/cs-cluster" "$@"
