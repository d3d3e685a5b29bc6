# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh that follows the README, the tour and the lesson, as a reader with only Docker does.
# It leaves an empty cluster up.

# The commands keep the README's ports, and reach those of this test.
for nth in {0..5}; do echo "connect-to = \":800$nth::${ports[nth]}\""; done >"$work/.curlrc"
echo "connect-to = \":9002::$N2_PORT\"" >>"$work/.curlrc"
echo no-progress-meter >>"$work/.curlrc"

awk -v commands="$work/readme.sh" -v responses="$work/responses" '
  /^## Install/ { exit }
  /^```/ { language = substr($0, 4); next }
  language == "sh" || language == "console" && sub(/^\$ /, "") { print >commands; next }
  language == "console" { print >responses }' README.md
run env --chdir "$clone" --unset QUORATE_COMPOSE CURL_HOME="$work" \
  script --quiet --return --command "bash -e ../readme.sh" "$work/screen" </dev/null ||
  fail "the README's commands have failed"

while read -r response; do
  grep -qF "$response"$'\r' "$work/screen" || fail "curl has not printed the line $response"
done <"$work/responses"
report=$clone/target/quorum_latency
is_measured "$report" || fail "not all five quorums were measured"
grep -q 'measuring for about' "$work/screen" || fail "the measurement has not said how long it takes"
grep -q ' %  repetition ' "$work/screen" || fail "the measurement has shown no progress"
[ "$(grep -ao '[^ ]*report\.html' "$work/screen")" = "$report/report.html" ] || fail "the report's path is not shown once"
ok "the README's four steps work as they are written"

run env --chdir "$clone" docker compose down || fail "the cluster has not stopped"
run env --chdir "$clone" docker compose up --wait || fail "the cluster has not returned to its defaults"
until_true 30 "all followers to be up" is_whole

# split_page PAGE: writes each `sh` block and each command of a `console` block to $work/steps/N.sh, and the
# response that the page shows to N.json. Benchmarks get a fifth of their writes.
split_page() {
  rm -rf "$work/steps" "$work/screen"
  mkdir "$work/steps"
  awk -v steps="$work/steps/" -v n=100 '
    /^```/ { language = substr($0, 4); n++; next }
    { for (i = 1; i < NF; i++) if ($i == "--writes") $(i + 1) /= 5 }
    language == "sh" || language == "console" && sub(/^\$ /, "") && ++n { print >(steps n ".sh"); next }
    language == "console" { print >(steps n ".json") }' "$1"
}

sh_block docs/tour.md 'At a shell' 1 >"$work/function"

# enter STEP: runs it in the clone, and writes its output to $work/shown.
enter() {
  env --chdir "$clone" --unset ALLOW_FAULTS CURL_HOME="$work" BASH_ENV="$work/function" \
    bash -e "$1" </dev/null 2>>"$log" | tee --append "$work/screen" >"$work/shown"
}

# Versions and ports differ here. `cargo test` compares the numbers.
without_numbers() { sed -E 's/-[0-9a-f]{16}//g; s/[0-9]+/0/g' "$1"; }

# responds_as_shown STEP: it succeeds, and its response has the fields that the page shows, if it shows one.
responds_as_shown() {
  local response=${1%.sh}.json
  enter "$1" || return 1
  [ -e "$response" ] || return 0
  [ "$(wc -l <"$work/shown")" -eq 1 ] &&
    [ "$(without_numbers "$work/shown" | jq --argjson page "$(without_numbers "$response")" 'contains($page)')" = true ]
}

split_page docs/tour.md
previous=
for step in "$work"/steps/*.sh; do
  if [[ $previous == sleep* ]]; then
    # Only where the page waits, a busy machine gets longer. This read shows what it waits for.
    until_true 30 "the tour's response to $(<"$step")" responds_as_shown "$step"
  else
    responds_as_shown "$step" || fail "the tour's $(<"$step") has returned $(<"$work/shown")"
  fi
  previous=$(<"$step")
done
ok "the tour works as it is written"

cat >"$work/files.sh" <<'END'
quorate backup mine.backup
[ -O mine.backup ]
quorate import mine.backup --dry-run
rm mine.backup
if quorate backup /tmp/lost.backup; then exit 1; fi
(cd .. && quorate get motto)
docker compose kill leader
quorate status | grep follower1
quorate doctor | grep '^warn *access'
docker compose start leader
quorate health --ready --wait 60s
END
enter "$work/files.sh" || fail "the tour's function has lost a file, or needs the leader"
until_true 30 "all followers to be up" is_whole
ok "the tour's function keeps its files, and works without the leader"

# has_keys PREFIX COUNT
has_keys() { [ "$(curl --silent "$(url leader)/data?prefix=$1" | jq .count)" = "$2" ]; }

for shell in 'bash --norc' 'zsh --no-rcs'; do
  at leader delete counts >/dev/null || fail "the tour has not stored its standard input"
  open_terminal "$shell"
  type_in <"$work/function"
  sh_block docs/tour.md 'At a shell' 2 | type_in
  type_in <<'END'
seq 3 | while read -r n; do quorate put "loop/$n" --text 'a - b'; done
echo '{"motto":1}' >motto.json; quorate import motto.json --dry-run --url=localhost:$LEADER_PORT; rm motto.json
quorate elect chief --ttl 10m
END
  until_true 120 "$shell to run the last of the typed lines" screen_shows 'leads chief'
  screen_shows '"as you like it"' || fail "the tour's function has shown no value in $shell"
  screen_shows '"as you like it" -> 1' || fail "the tour's function has passed on no terminal in $shell"
  [ "$(at leader get counts)" = '[1,2,3]' ] || fail "the tour's function has not passed on its input in $shell"
  has_keys loop/ 3 || fail "the tour's function has consumed the input of a loop in $shell"

  has_keys chief 1 || fail "the election has no key"
  printf '\003' | type_in
  until_true 30 "Ctrl-C to end the leadership in $shell" has_keys chief 0
  close_terminal
  at leader delete --prefix loop/ >/dev/null || fail "the loop's keys were not deleted"
  ok "in $shell, the tour's function reads input only for -, and passes on Ctrl-C"
done

# The lesson must not assume that n0 leads.
n1_leads_five() { [ "$(at n0 members | grep -cw voter)" -eq 5 ] && at n0 transfer n1 >/dev/null; }

cat >"$work/raft.sh" <<'END'
# import_to CLUSTER: imports a key at a terminal, and keeps the command that undoes that.
import_to() {
  echo "{\"undone/$1\":1}" >key.json
  SHELL=$BASH script --quiet --return --command 'quorate import key.json' /dev/null >../imported
  grep -ao 'to undo: [^[:cntrl:]]*' ../imported | sed 's/^to undo: //' | grep . >"../undo_$1.sh"
  rm key.json
}
docker compose stop leader follower{1..5}
quorate members | grep -w n4
import_to raft
docker compose start leader follower{1..5}
quorate health --ready --wait 60s
import_to quorum
END

# holds NODE KEY: its cluster has that key. NODE leads, so its response is up to date.
holds() { curl --silent --fail --output /dev/null "$(url "$1")/read?key=$2"; }

# undoes LEADER KEY STEP: in a new shell, that step removes the key from the leader's cluster.
undoes() {
  holds "$1" "$2" || fail "$2 was not written to the cluster of $1"
  enter "$3" || fail "the tour's function has failed at $(<"$3")"
  if holds "$1" "$2"; then fail "$(<"$3") has not undone $2 in the cluster of $1"; fi
}

# as_dashboard LEADER URL: writes a key, and runs the command that the page at this URL offers to undo that.
as_dashboard() {
  at "$1" put undone/page 1 >/dev/null || fail "no write at $1"
  echo "quorate revert --change $(at "$1" history undone/page | awk 'NR == 2 { print $1 }') --url $2" >"$work/page.sh"
  undoes "$1" undone/page "$work/page.sh"
}

undoes_in_the_right_cluster() {
  local status=0
  until_true 90 "n1 to lead five voters" n1_leads_five
  undoes n1 undone/raft "$work/undo_raft.sh"
  undoes leader undone/quorum "$work/undo_quorum.sh"
  as_dashboard n1 "http://localhost:$N2_PORT"
  as_dashboard leader "http://127.0.0.1:$FOLLOWER3_PORT"

  # The address after `docker compose exec`, at a node of either cluster.
  echo 'quorate revert --change 1 --url http://127.0.0.1:5000' >"$work/page.sh"
  enter "$work/page.sh" || status=$?
  [ "$status" -eq 7 ] || fail "an undo that names no cluster has ended with $status"
  ok "with both clusters up, the tour's function takes each undo to its own"
}

split_page docs/lesson.md
for step in "$work"/steps/*.sh; do
  enter "$step" || fail "the lesson has failed at $(<"$step") with $(<"$work/shown")"
  case $(<"$step") in
    *'compose up'*) until_true 30 "all followers to be up" is_whole ;;
    *'raft.yml up'*)
      until_true 90 "n1 to lead five voters" n1_leads_five
      enter "$work/raft.sh" || fail "the tour's function has not found the raft cluster"
      undoes_in_the_right_cluster
      ;;
  esac
done
# A stale read may miss its key. All other requests succeed, except those of Ada and Bob.
errors=$(grep -o '"error":"[a-z_]*"' "$work/screen" | cut -d '"' -f 4 | grep -vx key_not_found | xargs || true)
[ "$errors" = "quorum_timeout unavailable version_mismatch" ] || fail "the lesson has shown other errors: $(grep '"error"' "$work/screen")"
grep -q '"still here".*"node_id":"n[1-4]"' "$work/screen" || fail "no new leader has taken the lesson's write"
[ -z "$(container leader)$(container n0)" ] || fail "the lesson has left a cluster behind"
ok "the lesson works as it is written"

run scripts/lib/compose.sh up --no-build --wait || fail "the cluster did not come up again"
until_true 30 "all followers to be up" is_whole
