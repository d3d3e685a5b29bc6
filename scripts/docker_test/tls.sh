# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh about docker-compose.tls.yml, with the commands of docs/compose.md.

secured=(scripts/lib/compose.sh --file "$PWD/docker-compose.tls.yml")
ask_tls() { curl --silent --max-time 5 --cacert "$clone/ca.pem" "$@"; }
leader_tls=https://127.0.0.1:$LEADER_PORT

# As a bracketed paste, of which zsh parses all before it runs any.
open_terminal 'zsh --no-rcs'
printf '\e[200~%s\n%s\e[201~\n' "$(sh_block docs/compose.md 'With TLS and tokens' 1)" 'printenv QUORATE_TOKEN >../token' | type_in
until_true 600 "the pasted commands to end" test -s "$work/token"
token=$(<"$work/token")
[ -n "$token" ] || fail "no token was made"
[ -s "$clone/ca.pem" ] || fail "there is no CA"
close_terminal
ok "the commands for TLS work when pasted into zsh"

# Each node reads the file of tokens in its own time.
knows_token() { ask_tls --fail --output /dev/null --oauth2-bearer "$token" "https://127.0.0.1:$1/data"; }
for port in "${ports[@]:0:6}"; do until_true 60 "the node at port $port to accept the token" knows_token "$port"; done
is_written() { ask_tls --fail --output /dev/null --oauth2-bearer "$token" --json '{"key":"k","value":1}' "$leader_tls/write?quorum=5"; }
until_true 60 "a write over TLS" is_written
ask_tls "$leader_tls/data" | grep -q '"unauthorized"' || fail "the secured cluster shows its data without a token"
curl --silent --max-time 5 "http://127.0.0.1:$LEADER_PORT/data" | grep -q '"tls_required"' || fail "it serves plain requests"
answer=$(ask_tls --oauth2-bearer "$token" --json '{"key":"k","value":2}' "https://127.0.0.1:$FOLLOWER1_PORT/write" || true)
[[ $answer == *'"leader":"'"$leader_tls"'"'* ]] || fail "a follower does not name the leader's address for clients: $answer"
scripts/quorum_latency.sh "$work/denied" >"$work/denied.log" 2>&1 && fail "the secured cluster was measured without a token"
grep -q "report.html" "$work/denied.log" && fail "a report is announced that does not exist"
QUORATE_TOKEN=$token run scripts/quorum_latency.sh "$work/secured" --writes 200 --warmup 20 --repeats 1 || fail "the secured cluster was not measured"
is_measured "$work/secured" || fail "not all five quorums were measured over TLS"
QUORATE_TOKEN=$token exports_and_imports leader
QUORATE_TOKEN=$token restores leader follower5 "${secured[@]:1}"
run "${secured[@]}" down --volumes || fail "the secured cluster did not go down"
ok "docker-compose.tls.yml brings up a cluster with TLS and tokens"
