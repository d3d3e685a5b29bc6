#!/usr/bin/env bash
# Builds a cluster with docs/production.md, follows the runbooks on it, and checks the outcome of each.
#
#   scenarios.sh BINARY SETTINGS STEP…    as root, in an empty directory; for example: scenarios.sh "$PWD/quorate" '' raft raft_restore
#   scenarios.sh --unfollowed             fails if no step follows some block of the pages
#
# All nodes get the SETTINGS, which are NAME=value with spaces between them. The first step builds a cluster, and each
# later one leaves it working.
# shellcheck disable=SC2016  # What is entered on a machine is expanded there.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../../..")

# blocks PAGE: each line of its code blocks, with the opening fence, behind "PAGE#ANCHOR/N ".
blocks() {
  awk -v page="$1" '
    /^```/ { open = !open; n += open }
    open { print page "#" anchor "/" n, $0; next }
    sub(/^#+ /, "") { anchor = tolower($0); gsub(/[^a-z0-9 -]/, "", anchor); gsub(/ /, "-", anchor); n = 0 }
  ' "$root/docs/$1.md"
}

if [ "$1" = --unfollowed ]; then
  # scripts/docker_test.sh restores with compose, and `.ci/run nginx` tests several clusters.
  for page in production security operations backup troubleshooting limits; do blocks $page; done |
    cut -d ' ' -f 1 | grep -Ev 'with-docker-compose/2|several-clusters' | sort -u |
    diff - <(grep -Eo '[a-z]+#[a-z0-9-]+/[0-9]+' "$0" | sort -u)
  exit
fi
if [ $$ != 1 ]; then
  # A session gets its own share of the CPU, so a busy host does not push a TLS handshake past the commands' 2 s.
  exec env --ignore-environment PATH=/usr/sbin:/usr/bin \
    unshare --mount --net --ipc --uts --cgroup --pid --kill-child --mount-proc setsid bash "$0" "$@"
fi
umask 022
# shellcheck source=tests/it/docs/runbook/machines.sh
. "$root/tests/it/docs/runbook/machines.sh"

workstation=9
three=10.0.0.1:8000,10.0.0.2:8000,10.0.0.3:8000

# follow PAGE#ANCHOR/N [EXAMPLE TYPED]…: enters the section's Nth block, or appends it to the settings if it holds settings.
follow() {
  local text name=$1
  text=$(blocks "${name%#*}" | sed -n "s|^$name ||p")
  shift
  while [ $# -gt 0 ]; do
    [[ $text == *"$1"* ]] || { echo "$name lacks $1" >&2 && exit 1; }
    text=${text//"$1"/"$2"}
    shift 2
  done
  case $text in
    '```ini'*) configure "${text#*$'\n'}" ;;
    '```sh'*) enter "${directory:+cd $directory; }${text#*$'\n'}" ;;
    *) echo "the manual has no $name" >&2 && exit 1 ;;
  esac
}

configure() { enter "printf '%s\n' ${*@Q} | sudo tee --append /etc/quorate/quorate.env > /dev/null"; }
save_settings() { enter 'sudo cp -p /etc/quorate/quorate.env saved.env'; }
restore_settings() { enter 'sudo cp -p saved.env /etc/quorate/quorate.env'; }

quorate() { enter "quorate ${*@Q}"; }
ask_itself() { quorate "$@" --url localhost:8000; }
prints() { [[ $("${@:2}" 2>&1 | tee --append "/dev/fd/$trace" | tr '\n' ' ') == *"$1"* ]]; }
shows() { eventually prints "$1" quorate status; }
exits_with() { local code=0; "${@:2}" || code=$?; [ "$code" = "$1" ]; }
write() { eventually quorate put "$@"; }
start() { enter 'sudo systemctl start quorate'; }
stop() { enter 'sudo systemctl stop quorate'; }
restart() { follow operations#restart-a-node/1; }
crash() { inside systemctl kill --signal=KILL quorate; }
lose_disk() { crash; inside rm -r /var/lib/quorate/data; }

urls() { local n; for n in $1; do echo "https://10.0.0.$n:8000"; done | paste --serial --delimiters ,; }

# The cluster now consists of these machines, in `hosts` and in the QUORATE_URL of each.
consists_of() {
  at $workstation enter "printf '10.0.0.%s\n' $1 > quorate-secrets/hosts"
  at "$1" enter "echo export QUORATE_URL=$(urls "$1") >> .profile"
}

# works MACHINES: the first takes a write, and each has the data and is healthy.
works() {
  at "${1%% *}" write probe 1
  at "${1%% *}" quorate health --sync 5s --wait 2m --url "$(urls "$1")"
  at "$1" prints '"hello"' ask_itself get app/greeting --local
  at "$1" eventually prints healthy ask_itself health
}

# ---- the guide

install_package() {
  boot
  follow production#1-install-the-package/1
}

configure_machine() { follow production#4-configure-each-machine/1 ADVERTISE=10.0.0.1 "ADVERTISE=10.0.0.$machine"; }
as_member() { follow production#4-configure-each-machine/2; }
as_follower() { follow production#quorum-mode-on-several-machines/1; }
as_leader() { follow production#quorum-mode-on-several-machines/2; }
first_start() { follow production#5-start-each-machine/1 "$(urls '1 2 3')" "$(urls "$1")"; }

# prepare_cluster MACHINES: up to the settings that differ between the modes.
prepare_cluster() {
  at "$workstation $1" install_package
  at $workstation follow production#2-create-certificates-and-tokens/1 '10.0.0.1 10.0.0.2 10.0.0.3' "10.0.0.${1// / 10.0.0.}"
  at $workstation follow production#3-copy-them-to-the-machines/1
  at "$1" configure_machine
}

start_cluster() {
  at "$1" first_start "$1"
  at 2 follow production#6-check-the-cluster/1
  at $workstation follow production#6-check-the-cluster/2 "$(urls '1 2 3')" "$(urls "$1")"
  works "$1"
}

# add_machines MACHINES: up to the same point.
add_machines() {
  at "$1" install_package
  at $workstation follow production#add-a-machine/1 10.0.0.4 "10.0.0.${1// / 10.0.0.}"
  at "$1" configure_machine
}

# The package has the alerts, and all that its pages link to except the sources.
documentation() {
  at 1 enter 'cd /usr/share/doc/quorate
    test -s contrib/prometheus/rules.yml
    grep -rEo --include="*.md" "\]\([^)#:]+[)#]" . | grep -v "/src/.*\.rs)" | while IFS=: read -r page link; do
      test -e "${page%/*}/${link:2:-1}" || echo "$page links to $link"
    done | diff - /dev/null'
}

# ---- both modes

# A node that has led since `back_up` may have saved the later write, and would warn of it after the restore.
accept_loss() {
  inside find /var/lib -path '*/quorate/backups/*.backup' -exec grep --quiet after-the-backup {} ';' -delete
}

# restore MACHINES: from monday.backup on the first.
restore() {
  local first=${1%% *}
  at "$first" follow backup#restore-with-systemd/1
  at "$1" follow backup#restore-with-systemd/2
  at "$1" accept_loss
  at "$first" save_settings
  at "$first" follow backup#restore-with-systemd/3
  at "$1" follow backup#restore-with-systemd/4
  at "$first" follow backup#restore-with-systemd/5
  at "$first" restore_settings
  at "$first" follow backup#restore-with-systemd/6
  at "$first" restart
  works "$1"
  at "$1" exits_with 3 ask_itself get after-the-backup --local
}

back_up() {
  follow backup#take-a-backup/1
  write after-the-backup 1
}

# ---- raft mode

raft() {
  prepare_cluster '1 2 3'
  at '1 2 3' as_member
  start_cluster '1 2 3'
  at 1 shows 'needs 2 of 3 members'
  at 1 prints healthy enter 'unset QUORATE_URL; quorate health'
  # Other users can verify the nodes, but have neither their keys nor a token.
  at 1 enter 'sudo -u nobody sh -ec "cd /etc/quorate; test -r ca.pem -a ! -r node.key -a ! -r tokens -a ! -r /home/ops/.quorate/ops.token"'
}

# The gate stays shut while the restarted node is dead.
rolling_restart() {
  at '1 2 3' restart
  # As clients list a node while the cluster changes to TLS.
  at 1 quorate health --sync 5s --wait 5s --url http://10.0.0.1:8000,https://10.0.0.1:8000
  at 2 crash
  at 2 exits_with 7 follow operations#restart-a-node/1 'sudo systemctl restart quorate' : 5m 1s
  at 2 restart
}

raft_restore() {
  at 2 back_up
  # This fails, because the machines have no Docker, and must leave the last backup alone.
  if at 2 follow backup#with-docker-compose/1; then return 1; fi
  restore '2 1 3'
  at 1 shows 'needs 2 of 3 members'
}

# The variant that keeps PEERS.
bootstrap_restore() {
  at 2 back_up
  at 2 follow backup#restore-with-systemd/1
  at '1 2 3' follow backup#restore-with-systemd/2
  at '1 2 3' accept_loss
  at 2 save_settings
  at 2 follow backup#restore-with-systemd/3 $'\nPEERS=' '' BOOTSTRAP= BOOTSTRAP=1
  at '1 3 2' follow backup#restore-with-systemd/4
  at 2 follow backup#restore-with-systemd/5
  at 2 restore_settings
  works '1 2 3'
  at 1 exits_with 3 quorate get after-the-backup
}

raft_replace() {
  at 3 lose_disk
  at 3 follow operations#replace/1
  at 1 shows 'needs 2 of 3 members'
  works '3 1 2'
}

has_scheduled_backup() {
  local machine
  for machine in 1 2 3; do
    file=$(inside grep -rl --include='*.backup' scheduled /var/lib/quorate/backups | sort | tail -1) && holder=$machine && return
  done
  return 1
}

scheduled_restore() {
  local file holder
  at '1 2 3' save_settings
  at '1 2 3' configure BACKUP_EVERY=1s
  at '1 2 3' restart
  at 1 write scheduled --text kept
  eventually has_scheduled_backup
  at "$holder" follow backup#scheduled-backups/1 FILE "${file##*/}"
  # A mistyped name leaves the last good copy alone.
  at "$holder" exits_with 1 follow backup#scheduled-backups/1
  # A later backup would leave the restored cluster degraded.
  at '1 2 3' restore_settings
  at '1 2 3' stop
  restore "$holder $(seq 3 | grep -v "$holder" | xargs)"
  at 1 prints '"kept"' quorate get scheduled
}

troubleshoot() {
  at 1 follow operations#check-a-cluster/1
  at 2 prints '"hello"' follow troubleshooting#reads-return-old-values/1 greeting app/greeting
  at 1 write cache/page 1
  at 1 follow operations#full-store/1
  at 1 eventually exits_with 3 quorate get cache/page
  at '1 2' crash
  at 3 eventually prints '"degraded"' follow troubleshooting#a-node-is-degraded/1
  at 3 eventually prints 'bad   writes' follow troubleshooting#writes-fail-what-now/1
  at 2 inside chown root /var/lib/quorate/data/raft.sqlite
  at 2 exits_with 1 start
  at 2 eventually prints 'raft.sqlite: Permission denied' follow troubleshooting#a-node-does-not-start/1
  at 2 follow troubleshooting#a-node-does-not-start/2
  at '1 2' start
  works '1 2 3'
}

replica() {
  add_machines 4
  at 4 as_member
  at 4 follow limits#read-replicas/1
  at 4 first_start '1 2 3 4'
  works '4 1'
  at 1 shows replica
  at 1 shows 'needs 2 of 3 members'
  at 1 quorate members remove server4
}

# The former replica becomes a voter, and takes the place of the third member.
grow_and_retire() {
  at 4 configure VOTER=1
  at 4 follow operations#replace/1
  at 1 shows 'needs 3 of 4 members'
  at 1 eventually quorate transfer server3
  at 1 follow operations#members/1
  at 3 stop
  consists_of '1 2 4'
  at 1 shows 'needs 2 of 3 members'
  works '1 2 4'
  at 3 follow operations#replace/1
  consists_of '1 2 3 4'
  at 1 shows 'needs 3 of 4 members'
}

# recover_from SURVIVORS OTHERS [EXAMPLE TYPED]
recover_from() {
  local best cluster
  at "$1" follow operations#lost-quorum-raft-mode/1 "${@:3}" > "$work/survivors"
  best=$(awk '/^member/ { n = substr($2, 7) } /^last entry/ { print $4 + 0, $6, n }' "$work/survivors" | sort -k1,1n -k2,2n | awk 'END { print $3 }')
  cluster=$(awk '/^cluster/ { print $2; exit }' "$work/survivors")
  at "$best" follow operations#lost-quorum-raft-mode/2 CLUSTER_ID "$cluster" "${@:3}"
  at "${1/$best/} $2" follow operations#replace/1 '--wait 5m' '--wait 5m --url localhost:8000'
  at 1 shows 'needs 3 of 4 members'
  works '1 2 3 4'
}

raft_lost_quorum() {
  works '1 2 3 4'
  at '3 4' lose_disk
  recover_from '1 2' '3 4'
}

# An operator who leaves out `-u quorate` leaves no file that the service cannot read.
recovery_as_root() {
  at '2 3 4' lose_disk
  recover_from 1 '2 3 4' 'sudo -u quorate' sudo
  at 1 follow backup#take-a-backup/1
  at 1 follow backup#restore-with-systemd/1 'sudo -u quorate' sudo
  at 1 enter 'sudo find /var/lib/quorate ! -user quorate | diff - /dev/null'
  # Root still inspects a copy that the service cannot reach.
  at 1 stop
  at 1 enter 'sudo cp -a /var/lib/quorate/data copy; sudo quorate recover --data-dir ~/copy'
  # A node that root starts on such files says what that leaves behind.
  at 1 enter 'sudo sh -c "MODE=raft PORT=0 DATA_DIR=copy quorate serve & echo \$! > pid" &> log'
  at 1 eventually enter 'grep "run chown -R $(id -u quorate) " log'
  at 1 enter 'sudo kill $(cat pid)'
  at 1 restart
}

# Writes at every member in turn, each time on a new connection, and with the files that clients were given.
load() {
  enter 'cd client; while [ -e go ]; do for n in 1 2 3; do
    curl --silent --show-error --fail --cacert ca.pem --oauth2-bearer "$(cat app.token)" --json "{\"key\":\"app/a\",\"value\":1}" \
      https://10.0.0.$n:8000/write >> done 2>> failed || true
    sleep 0.1
  done; done'
}

hand_to_clients() { enter 'cp quorate-secrets/{certs/ca.pem,app.token} . && mv ca.pem app.token client/'; }
written() { grep -o success "$work/$machine/fs/home/ops/client/done" | wc -l; }
has_written() { [ "$(written)" -gt "$1" ]; }
# Two more writes have ended, so none in flight has the earlier files.
clients_change_over() { hand_to_clients; eventually has_written $(($(written) + 1)); }

rotate() {
  local machine=$workstation directory=quorate-secrets writer
  enter 'mkdir client; touch client/{go,done}; cp quorate-secrets/certs/ca.pem first.pem; cp quorate-secrets/app.token first.token'
  hand_to_clients
  load &
  writer=$!
  follow security#rotate/1
  follow security#rotate/2
  clients_change_over
  follow security#rotate/3
  follow security#rotate/4
  clients_change_over
  follow security#rotate/5
  clients_change_over
  enter 'rm client/go'
  wait $writer
  enter 'diff client/failed /dev/null'
  exits_with 7 quorate health --ca first.pem --url "$(urls '1 2 3')"
  exits_with 1 quorate get app/a --ca client/ca.pem --token-file first.token --url "$(urls '1 2 3')"
  # A token file that root edits in place stays readable for the service.
  at 1 enter 'token=$(sudo quorate token new --file /etc/quorate/tokens --name local --role read); sudo -u quorate test -r /etc/quorate/tokens'
  works '1 2 3'
}

# ---- quorum mode, with the leader on machine 4

quorum() {
  prepare_cluster '1 2 3 4'
  at '1 2 3' as_follower
  at 4 as_leader
  start_cluster '1 2 3 4'
  at 4 shows 'up with a disk: 3. Writes wait for the disks'
}

turn_disks_on() {
  at 4 configure DURABILITY=memory
  at '1 2 3' configure DATA_DIR=:memory:
  at '4 1 2 3' restart
  at '1 2 3' inside rm -r /var/lib/quorate/data
  at '1 2 3' configure DATA_DIR=/var/lib/quorate/data
  at 4 configure DURABILITY=disk DATA_DIR=
  at '1 2 3 4' restart
  at 4 shows 'up with a disk: 3. Writes wait for the disks'
  works '4 1 2 3'
}

grow_and_shrink() {
  add_machines '5 6'
  at '5 6' as_follower
  at '5 6' first_start '1 2 3 4 5 6'
  consists_of '1 2 3 4 5 6'
  at 4 follow operations#change-the-followers/1
  at 4 restart
  at 4 shows 'needs 3 of 5 followers; 5 are up'
  works '4 5 6'
  consists_of '1 2 3 4'
  at 4 configure "FOLLOWERS=$three" WRITE_QUORUM=2
  at 4 restart
  at '5 6' lose_disk
  at 4 shows 'needs 2 of 3 followers; 3 are up'
  works '4 1 2 3'
}

# exchange OLD NEW: the third follower dies, and another machine takes its place.
exchange() {
  at "$1" lose_disk
  at "$2" start
  consists_of "1 2 $2 4"
  at 4 configure "FOLLOWERS=10.0.0.1:8000,10.0.0.2:8000,10.0.0.$2:8000"
  at 4 restart
  works "4 1 2 $2"
}

quorum_replace() {
  at 3 lose_disk
  at 3 follow operations#replace/1
  works '4 3'
  exchange 3 6
  exchange 6 3
}

quorum_restore() {
  at 4 back_up
  restore '4 1 2 3'
}

read_epoch() { [[ $(quorate status 2>&1) =~ accept-loss\ ([0-9]+-[0-9a-f]+) ]] && epoch=${BASH_REMATCH[1]}; }

lost_followers() {
  local epoch
  at 4 write on-every-disk 1 --quorum all
  at '4 3' crash
  at '1 2' lose_disk
  at '1 2 3 4' start
  at 4 eventually read_epoch
  at 3 follow operations#lost-followers-quorum-mode/1
  at 3 enter 'grep app/greeting survivor.backup'
  at 4 follow operations#lost-followers-quorum-mode/2 EPOCH "$epoch"
  works '4 1 2 3'
}

lost_leader() {
  at 4 crash
  consists_of '1 2 3'
  at 2 eventually follow operations#leader-failover-quorum-mode/1 > "$work/printed"
  add_machines 5
  at 5 configure "$(< "$work/printed")"
  at 5 follow operations#leader-failover-quorum-mode/2
  at 5 first_start '1 2 3 5'
  consists_of '1 2 3 5'
  at 1 shows 'Writes wait for the disks'
  works '1 2 3 5'
}

move_to_raft() {
  at 1 back_up
  at 5 stop
  consists_of '1 2 3'
  at '1 2 3' configure MODE=raft ROLE=
  at '1 2 3' as_member
  restore '1 2 3'
  at 1 shows 'needs 2 of 3 members'
}

trap '[ $? -eq 0 ] || show_logs >&2' EXIT
trap 'echo "failed in ${FUNCNAME[*]}" >&$trace' ERR
set -E
prepare "$1" "$2"
for step in "${@:3}"; do
  echo "==== $step, after $SECONDS s" >&2
  "$step" >&2
done
