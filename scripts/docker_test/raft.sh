# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh about the five members of raft mode (docker-compose.raft.yml), which it sources: the leader is cut
# off, then two members, then a majority, and each time joined again; all go down and come up, at last at other addresses.
# Writers go on meanwhile, and nothing that was acknowledged may be missing in the end.

members=(n0 n1 n2 n3 n4)
export QUORATE_COMPOSE=$work/docker-compose.raft.yml
rm -f "$work"/account.[0-9] "$work/stop" "$work"/data*

# Whom a member takes for the leader.
leader_at() { curl --silent --max-time 5 "$(url "$1")/health" | sed -n 's/.*"leader_id":"\([^"]*\)".*/\1/p'; }

# agree MEMBER…: these know one leader, and it is one of them.
agree() {
  local member found
  found=$(leader_at "$1")
  [ -n "$found" ] && [[ " $* " == *" $found "* ]] || return 1
  for member in "$@"; do [ "$(leader_at "$member")" = "$found" ] || return 1; done
}

# Writers take the address from a file.
publish() {
  url "$1" >"$work/leader.new"
  mv "$work/leader.new" "$work/leader"
}

cut_off() { for member in "$@"; do docker network disconnect "$network" "$(container "$member")"; done; }

join_again() {
  local member
  for member in "$@"; do docker network connect --alias "$member" "$network" "$(container "$member")"; done
}

# others MEMBER…: the members beside these.
others() {
  local member
  for member in "${members[@]}"; do [[ " $* " == *" $member "* ]] || echo "$member"; done
}

members_are_equal() {
  local member
  for member in "${members[@]}"; do
    holdings "$member" >"$work/data.$member" 2>>"$log" || return 1
    cmp --silent "$work/data.n0" "$work/data.$member" || return 1
  done
}

# written_at MEMBER: a write there is acknowledged.
written_at() { curl --silent --fail --max-time 5 --output /dev/null --json '{"key":"greeting","value":1}' "$(url "$1")/write"; }

# refused_at MEMBER: a write there is refused.
refused_at() {
  local status
  status=$(curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' --json '{"key":"refused","value":1}' "$(url "$1")/write")
  [ "$status" = 503 ]
}

up() {
  local member
  run scripts/lib/compose.sh up --no-build --detach || fail "the members did not come up"
  for member in "${members[@]}"; do until_true 90 "$member to be healthy" is_healthy "$member"; done
  until_true 90 "all five to know one leader" agree "${members[@]}"
}

# writes_continue WHILE: more are acknowledged. Fewer than in memory: each one is synced on the disks of three members.
writes_continue() {
  until_true 120 "100 more acknowledged writes, $1" has_acknowledged $(($(count acked) + 100))
  ok "writes are acknowledged $1"
}

# ---- as it should be --------------------------------------------------------------------------------------------------

up
[ "$(in_node n0 status | grep -Ec '^n[0-4] ')" -eq 5 ] || fail "not five members: $(in_node n0 status)"
for member in "${members[@]}"; do until_true 90 "a write at $member" written_at "$member"; done
ok "five blank nodes have formed one cluster, and each of them takes writes"
serves_added_services n0:5000 n1:5000

publish n0
for ((writer = 1; writer <= writers; writer++)); do
  : >"$work/account.$writer"
  write_and_account "$writer" &
done
writes_continue "with all members up"

# ---- cut off ----------------------------------------------------------------------------------------------------------

leader=$(leader_at n0)
mapfile -t rest < <(others "$leader")
publish "${rest[0]}"
cut_off "$leader"
until_true 90 "the others to elect a leader" agree "${rest[@]}"
writes_continue "without the leader, which is cut off"
[ "$(in_node "$leader" health --ready >/dev/null 2>&1; echo $?)" -ne 0 ] || fail "the leader that is cut off is ready"
join_again "$leader"
until_true 90 "all five to know one leader" agree "${members[@]}"
ok "a leader that was cut off refuses, and follows when it is joined again"

leader=$(leader_at n0)
second=$(others "$leader" | sed -n 1p)
mapfile -t rest < <(others "$leader" "$second")
publish "${rest[0]}"
cut_off "$leader" "$second"
until_true 90 "the other three to elect a leader" agree "${rest[@]}"
writes_continue "by three of five, the leader and another one being cut off"
join_again "$leader" "$second"
until_true 90 "all five to know one leader" agree "${members[@]}"

cut=(n2 n3 n4)
publish n0
cut_off "${cut[@]}"
until_true 90 "n0 to refuse without a majority" refused_at n0
until_true 90 "n1 to refuse without a majority" refused_at n1
join_again "${cut[@]}"
until_true 90 "all five to know one leader" agree "${members[@]}"
writes_continue "after a majority was cut off and joined again"

leader=$(leader_at n1)
[ -n "$leader" ] || fail "no leader is known"
survivor=$(others "$leader" | sed -n 1p)
docker kill "$(container "$leader")" >/dev/null
publish "$survivor"
until_true 90 "$survivor to take writes without the leader" written_at "$survivor"
run scripts/lib/compose.sh up --no-build --detach || fail "the members did not come up again"
until_true 90 "all five to know one leader" agree "${members[@]}"
publish n0
writes_continue "after the leader was killed and started"

# ---- down, and up again -----------------------------------------------------------------------------------------------

touch "$work/stop"
wait
until_true 90 "all five to be equal" members_are_equal
mv "$work/data.n0" "$work/data.before"
sed '/^greeting\t/d; /^refused\t/d' "$work/data.before" >"$work/data"
complaints=$(judge "$work/data" "$work"/account.[0-9])
[ -z "$complaints" ] || fail "$complaints"
ok "of $(count acked) acknowledged writes none is lost; $(count unknown) were unknown, $(count refused) refused"

run scripts/lib/compose.sh down || fail "the members did not go down"
up
until_true 90 "all five to be equal" members_are_equal
cmp "$work/data.before" "$work/data.n0" || fail "down and up has changed the data"
ok "down and up keeps the data"

run scripts/lib/compose.sh down || fail "the members did not go down"
export MEMBER_PORT=5001
up
until_true 90 "all five to be equal" members_are_equal
cmp "$work/data.before" "$work/data.n0" || fail "other addresses have changed the data"
for member in "${members[@]}"; do until_true 90 "a write at $member" written_at "$member"; done
[ "$(curl --silent "$(url n0)/cluster/members" | grep -o ':5001"' | wc -l)" -eq 5 ] || fail "the membership names old addresses"
ok "all five come back at other addresses, with their data"

leader=$(leader_at n0)
serves_the_host "$leader" "$(others "$leader" | sed -n 1p)" 5 --mode raft

exports_and_imports n4
restores n0 n4
