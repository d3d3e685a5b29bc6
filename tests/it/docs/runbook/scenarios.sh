#!/usr/bin/env bash
# Follows docs/operations.md, backup.md and troubleshooting.md on real nodes, and checks the outcome of each procedure.
#
#   scenarios.sh PORTS STEP…     in an empty directory, with `quorate` on the path; for example: scenarios.sh 2000 raft raft_restore
#
# The nodes use the ten ports that begin with the digits PORTS. The first step starts a cluster, and each later one leaves it working.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../../..")
ports=$1
export QUORATE_TOKEN=the-token-of-the-runbooks
# shellcheck source=tests/it/docs/runbook/machines.sh
. "$root/tests/it/docs/runbook/machines.sh"

three=10.0.0.1:8000,10.0.0.2:8000,10.0.0.3:8000

eventually() { until "$@"; do sleep 1; done; }
prints() { [[ $("${@:2}" 2>&1 | tr '\n' ' ') == *"$1"* ]]; }
shows() { eventually prints "$1" quorate status; }
exits_with() { local code=0; "${@:2}" || code=$?; [ "$code" = "$1" ]; }
in_sync() { eventually quorate health --sync 5s; }
start() { systemctl start quorate; }
restart() { follow operations#restart-a-node/1; }
write() { eventually quorate put "$@"; }

# works MACHINES: the first takes a write, and all have the data.
works() {
  at "${1%% *}" write probe 1
  at "$1" in_sync
  at "$1" prints '"hello"' quorate get greeting
  at "${1%% *}" eventually prints healthy quorate health
}

# restore MACHINES: from monday.backup on the first.
restore() {
  local first=${1%% *}
  at "$first" write after-the-backup 1
  at "$first" follow backup#restore-with-systemd/1
  at "$1" follow backup#restore-with-systemd/2
  at "$first" cp quorate.env before.env
  at "$first" follow backup#restore-with-systemd/3
  at "$1" follow backup#restore-with-systemd/4
  at "$first" follow backup#restore-with-systemd/5
  at "$1" in_sync
  at "$first" mv before.env quorate.env
  at "$first" follow backup#restore-with-systemd/6
  at "$first" restart
  works "$1"
  at "$1" exits_with 3 quorate get after-the-backup
}

# ---- raft mode

raft() {
  at '1 2 3' set_up "PEERS=$three" EXPECT_NODES=3
  at '1 2 3' start
  at 1 shows 'needs 2 of 3 members'
  at 1 write greeting '"hello"'
  works '1 2 3'
}

raft_restore() {
  at 2 follow backup#take-a-backup/1
  restore '2 1 3'
  at 1 shows 'needs 2 of 3 members'
}

raft_replace() {
  at 3 lose_disk
  at 3 follow operations#replace/1
  at 1 shows 'needs 2 of 3 members'
  works '3 1 2'
}

raft_lost_quorum() {
  at '4 5' set_up "PEERS=$three"
  at '4 5' start
  at 1 shows 'needs 3 of 5 members'
  works '1 2 3 4 5'
  at '3 4 5' lose_disk
  at '1 2' follow operations#lost-quorum-raft-mode/1 > "$work/survivors"
  local best
  best=$(awk '/^last entry/ { print $4 + 0, $6, ++n }' "$work/survivors" | sort -k1,1n -k2,2n | awk 'END { print $3 }')
  typed[CLUSTER_ID]=$(awk '/^cluster/ { print $2; exit }' "$work/survivors")
  at "$best" follow operations#lost-quorum-raft-mode/2
  at "$((3 - best)) 3 4 5" follow operations#replace/1
  at 1 shows 'needs 3 of 5 members'
  works '1 2 3 4 5'
}

troubleshoot() {
  # Its exit code also rates the disk of the machine that runs the test.
  at 1 prints hashes follow operations#check-a-cluster/1
  at 2 eventually prints '"hello"' follow troubleshooting#reads-return-old-values/1
  at 1 write cache/page 1
  at 1 follow operations#full-store/1
  at 1 eventually exits_with 3 quorate get cache/page
  at '2 3' signal KILL
  at 1 eventually prints '"degraded"' follow troubleshooting#a-node-is-degraded/1
  at 1 eventually prints 'bad   writes' follow troubleshooting#writes-fail-what-now/1
  at 2 configure WRITE_TIMEOUT=soon
  at 2 exits_with 1 start
  at 2 prints WRITE_TIMEOUT follow troubleshooting#a-node-does-not-start/1
  at 2 configure WRITE_TIMEOUT=
  at '2 3' start
  works '1 2 3'
}

single_node() {
  at 1 set_up
  at 1 start
  at 1 write greeting '"hello"'
}

scheduled_restore() {
  at 1 follow backup#scheduled-backups/1
  at 1 configure BACKUP_EVERY=1s
  at 1 restart
  at 1 eventually grep -rl --include='*.backup' greeting state/backups > "$work/found"
  typed[FILE]=$(basename "$(head -1 "$work/found")")
  at 1 follow backup#scheduled-backups/2
  # A later backup would leave the restored cluster degraded.
  at 1 configure BACKUP_EVERY=1h
  at 1 restart
  restore 1
}

# ---- quorum mode, with the leader on machine 0

follower() { set_up MODE=quorum ROLE=follower "$@"; start; }

# It begins in memory, and gets its disks while it runs.
quorum() {
  at '1 2 3' follower DATA_DIR=
  at 0 set_up MODE=quorum ROLE=leader DATA_DIR= "FOLLOWERS=$three" WRITE_QUORUM=2
  at 0 start
  at 0 write greeting '"hello"'
  works '0 1 2 3'
  at '1 2 3' configure DATA_DIR=/var/lib/quorate/data
  at '1 2 3' restart
  at 0 configure DURABILITY=disk
  at 0 restart
  at 0 shows 'up with a disk: 3. Writes wait for the disks'
  works '0 1 2 3'
}

grow_and_shrink() {
  at '4 5' follower
  at 0 follow operations#change-the-followers/1
  at 0 restart
  at 0 shows 'needs 3 of 5 followers; 5 are up'
  works '0 4 5'
  at 0 configure "FOLLOWERS=$three" WRITE_QUORUM=2
  at 0 restart
  at '4 5' lose_disk
  at 0 shows 'needs 2 of 3 followers; 3 are up'
  works '0 1 2 3'
}

quorum_restore() {
  at 0 follow backup#take-a-backup/1
  restore '0 1 2 3'
}

# exchange OLD NEW: the third follower dies, and another machine takes its place.
exchange() {
  at "$1" lose_disk
  at "$2" follower
  at 0 configure "FOLLOWERS=10.0.0.1:8000,10.0.0.2:8000,10.0.0.$2:8000"
  at 0 restart
  works "0 1 2 $2"
}

quorum_replace() {
  at 3 lose_disk
  at 3 follow operations#replace/1
  works '0 3'
  exchange 3 6
  exchange 6 3
}

read_epoch() { [[ $(quorate status 2>&1) =~ accept-loss\ ([0-9a-f-]+) ]] && typed[EPOCH]=${BASH_REMATCH[1]}; }

lost_followers() {
  at 0 write on-every-disk 1 --quorum all
  at '0 1' signal KILL
  at '2 3' lose_disk
  at '1 2 3 0' start
  at 0 eventually read_epoch
  at 1 follow operations#lost-followers-quorum-mode/1
  at 1 grep greeting survivor.backup
  at 0 follow operations#lost-followers-quorum-mode/2
  works '0 1 2 3'
}

lost_leader() {
  at 0 signal KILL
  at 0 set_up
  at 0 eventually follow operations#leader-failover-quorum-mode/1 >> "$work/m0/quorate.env"
  at 0 follow operations#leader-failover-quorum-mode/2
  at 0 start
  at 0 shows 'Writes wait for the disks'
  works '0 1 2 3'
}

move_to_raft() {
  at 0 follow backup#take-a-backup/1
  at 3 signal TERM
  at '0 1 2' set_up PEERS=10.0.0.0:8000,10.0.0.1:8000,10.0.0.2:8000 EXPECT_NODES=3
  restore '0 1 2'
  at 0 shows 'needs 2 of 3 members'
}

# ---- the pages

# scripts/docker_test.sh follows the blocks for compose.
no_block_is_left_out() {
  diff <(for page in operations backup troubleshooting; do blocks $page; done | cut -d ' ' -f 1 | grep -v with-docker-compose | sort -u) \
    <(grep -Eo '[a-z]+#[a-z-]+/[0-9]+' "$0" | sort -u) >&2
}

# A descriptor of its own keeps the trace out of the output that the steps examine.
exec {BASH_XTRACEFD}>&2
set -x
for step in "${@:2}"; do "$step"; done
