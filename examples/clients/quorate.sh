# A small client for quorate in a shell: source it, and change what you like. Needs curl 7.82 and jq.
#
#   QUORATE_URL=http://localhost:8000     or several, with commas; each may have the path below which a proxy serves the node
#   quorate_put greeting '"hello"'        prints the version
#   quorate_get greeting                  prints the value
#   quorate_watch app/ | while IFS= read -r event; do …; done
#
# A write carries an idempotency-key, and its retries their age. So it is sent again until there is a response, and it is done once.
# An error goes to stderr, and is the exit code 1, or 6 if the write may have been stored.

quorate_put() {
  local body
  body=$(jq --null-input --arg key "$1" --argjson value "$2" '{$key, $value}') || return
  quorate_ask /write .version 30 --json "$body" --header "idempotency-key: $(cat /proc/sys/kernel/random/uuid)"
}

quorate_get() {
  quorate_ask /read .value 0 --get --data-urlencode "key=$1" || return 1
}

# quorate_ask ROUTE FIELD SECONDS CURL_ARGUMENT…: prints a field of the first node's response that settles the request. Asks every URL,
# and again for SECONDS while a failure may pass.
quorate_ask() {
  local route=$1 field=$2 deadline=$((SECONDS + $3)) urls url response status problem may_pass failure=1
  local argument is_idempotent= sent is_refused first_sent= age=()
  shift 3
  for argument; do [[ $argument != idempotency-key:* ]] || is_idempotent=1; done
  IFS=, read -ra urls <<<"$QUORATE_URL"
  while true; do
    may_pass=
    for url in "${urls[@]}"; do
      sent=$SECONDS is_refused=
      # The age counts from the first attempt that may have been stored. It is rounded up, which is the safe side.
      if [ -n "$first_sent" ] && [ -n "$is_idempotent" ]; then
        age=(--header "quorate-retry-age: $(((sent - first_sent + 1) * 1000))")
      fi
      response=$(curl --silent --show-error --max-time 10 --write-out '\n%{http_code}' "${age[@]}" "$@" "${url%/}$route") || {
        case $? in 6 | 7) is_refused=1 ;; esac
        response=$'\n000'
      }
      status=${response##*$'\n'} response=${response%$'\n'*}
      # Only a node's own response has its name.
      problem=$(jq --raw-output 'select(.node_id) | "\(.error): \(.message)"' <<<"$response" 2>/dev/null) || problem=
      case ${problem:+node}$status in
        node200) jq "$field" <<<"$response"; return ;;
        node421) ;;
        node503) may_pass=1 ;;
        node500 | node504 | 408 | 499 | [025]??)
          may_pass=1 failure=6
          [ -n "$is_refused" ] || first_sent=${first_sent:-$sent}
          ;;
        node*) break 2 ;;
      esac
      problem=${problem:-"no_answer: $url: no node has responded (status $status)"}
    done
    if [ -z "$may_pass" ] || ((SECONDS >= deadline)); then break; fi
    sleep 1
  done
  echo "$problem" >&2
  return "$failure"
}

# The keys that begin with a text, and then every change of them: a line each, for ever. Whenever that begins again, because the node no
# longer has the changes since it was asked last, the keys before `synced` are all that there are.
quorate_watch() {
  local last= id event data line pending urls url turn=0
  IFS=, read -ra urls <<<"$QUORATE_URL"
  while true; do
    id=$last event= data= pending= url=${urls[turn++ % ${#urls[@]}]}
    while IFS= read -r line; do
      case $line in
        'id: '*) id=${line#id: } ;;
        'event: '*) event=${line#event: } ;;
        'data: '*) data+=${line#data: } ;;
        '')
          case $event in put | delete | synced) pending+="{\"event\":\"$event\",${data#\{}"$'\n' ;; esac
          # A listing has no id until it is complete. One that is cut off is not printed, and begins again.
          if [ -n "$id" ]; then
            printf %s "$pending"
            pending=
          fi
          last=$id event= data=
          ;;
        'status: 410') last= id= ;;
      esac
    done < <(
      # A node sends something every 15 seconds.
      curl --silent --show-error --fail --no-buffer --speed-limit 1 --speed-time 40 --write-out 'status: %{http_code}\n' \
        --get --data-urlencode "prefix=$1" --data initial=true --header "last-event-id: $last" "${url%/}/watch"
    )
    sleep 1
  done
}
