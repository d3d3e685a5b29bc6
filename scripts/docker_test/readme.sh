# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh that pastes the README's commands for Docker into a terminal, all at once.
# It leaves their cluster up.

clone=$work/clone
cp --recursive "$work/sources" "$clone"
cp --recursive --parents scripts/quorum_latency.sh scripts/lib "$clone"
cp "$work/docker-compose.yml" "$clone"
# The commands keep the README's ports, and reach those of this test.
for nth in {0..5}; do echo "connect-to = \":800$nth::${ports[nth]}\""; done >"$work/.curlrc"

awk -v commands="$work/readme.sh" -v responses="$work/responses" '
  /^Without Docker/ { exit }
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
