# Sourced by the scripts that take programs from Debian unstable. It needs Debian 12 or later, but not root:
# apt runs with a private state in the temporary directory $work, and no package is installed.
fail() { echo "${0##*/}: $*" >&2; exit 1; }
[ $# = 1 ] && [[ $1 != -* ]] || fail "usage: scripts/${0##*/} DIR"
folder=$(realpath -m "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

apt_unstable() { apt-get -c "$work/apt.conf" -q "$@"; }

# use_unstable deb|deb-src: downloads the index of the binary or the source packages.
use_unstable() {
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg release mirror
  [ -r $keyring ] || fail "$keyring is missing; this script needs Debian"
  # The machine's own mirror is the one that serves its release.
  release=$(. /etc/os-release && echo "$VERSION_CODENAME")
  mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(COMPONENT) $(REPO_URI)' |
    awk -v release="$release" '!found && $1 ~ "^(" release "|stable|testing|unstable|sid)$" && $2 == "main" && $3 ~ /debian/ { print $3; found = 1 }')
  [ -n "$mirror" ] || fail "apt has no source for Debian $release; add one in /etc/apt/sources.list.d"

  mkdir -p "$work"/{lists,archives}/partial "$work/empty"
  touch "$work/status" # nothing counts as installed, so apt fetches every dependency, down to the C library
  echo "$1 [signed-by=$keyring] $mirror unstable main" >"$work/sources.list"
  # Keep the machine's settings, such as a proxy, but not its hooks, which act on the system's own state.
  cat >"$work/apt.conf" <<END
#clear APT::Update;
#clear APT::Default-Release;
Dir::State "$work";
Dir::State::status "$work/status";
Dir::Cache "$work";
Dir::Etc { SourceList "$work/sources.list"; SourceParts "$work/empty"; Preferences "$work/status"; PreferencesParts "$work/empty"; };
END
  chmod 755 "$work" # under root, apt downloads as an unprivileged user
  apt_unstable update --error-on=any
}
