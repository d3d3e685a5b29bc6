# shellcheck shell=bash
# Machines with the Debian package, as far as the manual's commands can tell. Machine N is the directory mN, and its 10.0.0.N:8000 is the
# port ${ports}N of loopback. The nodes are real, and take their settings from the packaged unit and environment file.
# Users and the unit's sandbox are not modelled.

: "${root:?the repository}" "${ports:?the first digits of ten free ports}"
work=$PWD
declare -A pids
# What a reader would type for each placeholder of the manual.
declare -A typed
trap 'kill -9 "${pids[@]}" 2> /dev/null || true' EXIT

# at MACHINES COMMAND…
at() {
  local machine
  for machine in $1; do
    mkdir -p "$work/m$machine"
    cd "$work/m$machine" || exit
    QUORATE_URL=http://127.0.0.1:$ports$machine "${@:2}"
  done
}

localize() { sed -E "s|/var/lib/quorate|$PWD/state|g; s|10\.0\.0\.([0-9]):8000|127.0.0.1:$ports\1|g"; }

# blocks PAGE: each line of its code blocks, with the opening fence, behind "PAGE#ANCHOR/N ".
blocks() {
  awk -v page="$1" '
    /^```/ { open = !open; n += open }
    open { print page "#" anchor "/" n, $0; next }
    sub(/^#+ /, "") { anchor = tolower($0); gsub(/[^a-z0-9 -]/, "", anchor); gsub(/ /, "-", anchor); n = 0 }
  ' "$root/docs/$1.md"
}

# follow PAGE#ANCHOR/N: runs the section's Nth block, or appends it to the settings if it holds settings.
follow() {
  local text name
  text=$(blocks "${1%#*}" | sed -n "s|^$1 ||p" | localize)
  for name in "${!typed[@]}"; do text=${text//$name/${typed[$name]}}; done
  case $text in
    '```ini'*) configure "${text#*$'\n'}" ;;
    '```sh'*) eval "${text#*$'\n'}" ;;
    *) echo "the manual has no $1" >&2 && exit 1 ;;
  esac
}

configure() { printf '%s\n' "$@" | localize >> quorate.env; }

# set_up SETTING…: the packaged settings, this machine's address, the cluster's token, and these.
set_up() {
  localize < "$root/contrib/systemd/quorate.env" > quorate.env
  configure "PORT=$ports$machine" "ADVERTISE=10.0.0.$machine:8000" "CLUSTER_TOKEN=$QUORATE_TOKEN" "$@"
}

signal() {
  if [ -z "${pids[$machine]:-}" ]; then return; fi
  kill "-$1" "${pids[$machine]}"
  wait "${pids[$machine]}" || [ "$1" = KILL ]
  unset "pids[$machine]"
}

lose_disk() {
  signal KILL
  rm -r state/data/*
}

serve() {
  set -a
  eval "$(sed -n "s/%H/server$machine/; s/^Environment=//p" "$root/contrib/systemd/quorate.service" | localize)"
  # shellcheck source=/dev/null
  . ./quorate.env
  exec quorate serve >> journal 2>&1
}

# ---- stand-ins for the programs that the manual calls

systemctl() {
  case $* in
    'stop quorate') signal TERM ;;
    'restart quorate') signal TERM; systemctl start quorate ;;
    'start quorate')
      mkdir -p state
      serve &
      pids[$machine]=$!
      # Type=notify returns once the node listens.
      until (: < "/dev/tcp/127.0.0.1/$ports$machine") 2> /dev/null; do
        kill -0 "${pids[$machine]}" || { tail journal >&2; return 1; }
        sleep 1
      done
      ;;
    *) return 2 ;;
  esac
}

sudo() {
  case $* in
    '-u quorate '*) "${@:3}" ;;
    'install -d -o quorate -g quorate '*) install -d "${@:7}" ;;
    'journalctl -u quorate '*) tail "${@:4}" journal ;;
    *) "$@" ;;
  esac
}

# Every sleep is the pause of a loop that waits for a condition.
sleep() { command sleep 0.05; }
