# Runs one stage of a deployment from the upload that contains this script:
#   install.sh prepare ENVIRONMENT PACKAGE...    install.sh STAGE ENVIRONMENT ARGUMENT...
set -eu
umask 022
upload=$(dirname "$0")
home=${upload%/uploads/*}
stage=$1 environment=$home/environments/$2
shift 2
cd /
exec 8<&0 </dev/null 9>>"$home/lock"
# These two follow a lost connection, whose last step may still be running.
case $stage in observe | rescue)
  flock -n 9 || echo "Waiting for the step that is still running"
  flock 9
  ;;
esac
if ! flock -n 9; then
  echo 'connserver-reply:{"error": "another deployment has taken over; deploy again when it has ended", "is_taken_over": true}'
  exit 1
fi

# Shows the output of a command only if it fails.
quietly() { "$@" >"$upload/output" 2>&1 || { tail -n 20 "$upload/output"; return 1; }; }

install_packages() {
  missing=
  for package; do
    [ "$(dpkg-query -Wf '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing="$missing $package"
  done
  [ -n "$missing" ] || return 0
  echo "Installing the system's packages:$missing"
  export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
  # A new server is often busy with its first automatic updates, and `update` cannot wait for its lock.
  attempts=0
  until apt-get update >"$upload/output" 2>&1 || ! grep -q 'Could not get lock' "$upload/output"; do
    [ $((attempts += 1)) -lt 60 ] || break
    [ "$attempts" != 1 ] || echo "Waiting for another package manager to finish"
    sleep 5
  done
  # shellcheck disable=SC2086
  quietly apt-get -o DPkg::Lock::Timeout=600 install -y --no-install-recommends $missing
}

summarize_pip() {
  count=0
  while read -r word _; do
    case $word in
      Collecting) [ $(((count += 1) % 10)) != 0 ] || echo "  $count libraries downloaded" ;;
      Installing) echo "  unpacking the libraries" ;;
    esac
  done
}

is_complete() { [ -e "$environment/.complete" ]; }

# An environment is built in its final place, because its scripts contain their path.
install_connserver() {
  ! is_complete || return 0
  echo "Installing ConnServer into $environment"
  rm -rf "$environment"
  if [ "$(df --output=avail -B1M "$home" | tail -n 1)" -lt 2048 ]; then
    echo "The disk of $home has less than 2 GiB free, so a new environment could fill it; enlarge it, or delete files."
    return 1
  fi
  echo "  downloading Python"
  quietly /usr/bin/python3 -m zipfile -e "$upload"/connserver-*.whl "$upload/source" || return
  quietly sh "$upload/source/connserver/admin/deploy/environment.sh" "$environment" \
    "$upload/world.lock" || return
  set -- "$environment/bin/pip" install --disable-pip-version-check --prefer-binary --no-compile --no-deps
  {
    "$@" --require-hashes -r "$upload/world.lock" -r "$upload/providers.lock" 2>&1 &&
      "$@" --quiet "$upload"/connserver-*.whl 2>&1
    echo $? >"$upload/pip-status"
  } | tee "$upload/output" | summarize_pip
  [ "$(cat "$upload/pip-status")" = 0 ] || { tail -n 20 "$upload/output"; return 1; }
  # Unlike pip, this uses every core. Libraries can contain files that are not meant to compile.
  echo "  compiling them"
  "$environment/bin/python" -m compileall -qq -j0 "$environment/lib" >/dev/null 2>&1 || true
}

run_stage() {
  if [ "$stage" = prepare ]; then
    install_packages "$@" 3>&- || { rm -rf "$upload"; return 1; }
    install_connserver || { rm -rf "$upload" "$environment"; return 1; }
  fi
  "$environment/bin/python" -P -u -m connserver.admin.deploy.server.main "$stage" "$upload" "$@" <&8 || true
  [ "$stage" != prepare ] || is_complete || rm -rf "$environment"
}

# If the connection ends, `tee -p` goes on writing the log, so that no step is cut off by a broken pipe.
trap '' HUP
[ "$stage" != prepare ] || : >"$home/deploy.log"
# The reply can contain a token, so it bypasses the log on descriptor 3.
{ reply=$({ run_stage "$@" 2>&1 | tee -p -a "$home/deploy.log" >&4; } 3>&1); } 4>&1
printf '%s\n' "$reply"
