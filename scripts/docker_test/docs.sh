# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh that follows the README, the tour and the lesson, as a reader with only Docker does.
# It leaves an empty cluster up.

clone=$work/clone
cp --recursive "$work/sources" "$clone"
cp --recursive --parents scripts/quorum_latency.sh scripts/lib "$clone"
cp "$work"/docker-compose{,.raft}.yml "$clone"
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
  grep -qF "$response" "$work/screen" || fail "curl has not printed $response"
done <"$work/responses"
report=$clone/target/quorum_latency
is_measured "$report" || fail "not all five quorums were measured"
grep -q 'measuring for about' "$work/screen" || fail "the measurement has not said how long it takes"
grep -q ' %  repetition ' "$work/screen" || fail "the measurement has shown no progress"
[ "$(grep -ao '[^ ]*report\.html' "$work/screen")" = "$report/report.html" ] || fail "the report's path is not shown once"
ok "the README's first screen works as it is written"

# split_page PAGE: writes each `sh` block and each command of a `console` block to $work/steps/N.sh, and the
# response that the page shows to N.json. Benchmarks get a fifth of their writes.
split_page() {
  rm -rf "$work/steps" "$work/screen"
  mkdir "$work/steps"
  grep '^alias ' "$1" >"$work/aliases"
  awk -v steps="$work/steps/" -v n=100 '
    /^```/ { language = substr($0, 4); n++; next }
    { for (i = 1; i < NF; i++) if ($i == "--writes") $(i + 1) /= 5 }
    language == "sh" || language == "console" && sub(/^\$ /, "") && ++n { print >(steps n ".sh"); next }
    language == "console" { print >(steps n ".json") }' "$1"
}

# enter STEP: runs it in the clone, and writes its output to $work/shown.
enter() {
  env --chdir "$clone" --unset ALLOW_FAULTS CURL_HOME="$work" BASH_ENV="$work/aliases" \
    bash -e -O expand_aliases "$1" </dev/null 2>>"$log" | tee --append "$work/screen" >"$work/shown"
}

# Versions and ports differ here. `cargo test` compares the numbers.
without_numbers() { sed -E 's/-[0-9a-f]{16}//g; s/[0-9]+/0/g' "$1"; }

# responds_as_shown STEP: it succeeds, and its response has the fields that the page shows, if it shows one.
responds_as_shown() {
  local response=${1%.sh}.json
  enter "$1" || return 1
  [ ! -e "$response" ] ||
    [ "$(without_numbers "$work/shown" | jq --argjson page "$(without_numbers "$response")" 'contains($page)')" = true ]
}

split_page docs/tour.md
for step in "$work"/steps/*.sh; do
  if grep -qE '^curl [^-]' "$step"; then
    # A read shows what the reader waits for.
    until_true 30 "the tour's response to $(<"$step")" responds_as_shown "$step"
  else
    responds_as_shown "$step" || fail "the tour's $(<"$step") has returned $(<"$work/shown")"
  fi
done
grep -qx '"as you like it"' "$work/screen" || fail "the tour's alias has not run quorate"
ok "the tour works as it is written"

# n0 forms the cluster, but may lose an election on a busy machine.
n0_leads_five() { [ "$(at n0 members | grep -cw voter)" -eq 5 ] && at n0 transfer n0 >/dev/null; }

split_page docs/lesson.md
for step in "$work"/steps/*.sh; do
  enter "$step" || fail "the lesson has failed at $(<"$step") with $(<"$work/shown")"
  case $(<"$step") in
    *'compose up'*) until_true 30 "all followers to be up" is_whole ;;
    *'raft.yml up'*) until_true 90 "n0 to lead five voters" n0_leads_five ;;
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
