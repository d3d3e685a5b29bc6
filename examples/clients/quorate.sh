# A small client for quorate in a shell: source it, and change what you like. Needs curl 7.82 and jq.
#
#   QUORATE_URL=http://localhost:8000
#   quorate_put greeting '"hello"'        prints the version
#   quorate_get greeting                  prints the value
#   quorate_watch app/ | while IFS= read -r event; do …; done
#
# A write carries an idempotency-key. So curl may send it again until there is an answer, and it is done once.

quorate_put() {
  local body answers
  body=$(jq --null-input --arg key "$1" --argjson value "$2" '{$key, $value}') || return
  # It is sent again after 503, 504 and broken connections, and not after a refusal such as 400.
  answers=$(curl --silent --show-error --retry 20 --retry-all-errors --retry-max-time 30 --json "$body" \
    --header "idempotency-key: $(cat /proc/sys/kernel/random/uuid)" "$QUORATE_URL/write") || return
  quorate_print .version <<<"$answers"
}

quorate_get() {
  local answer
  answer=$(curl --silent --show-error --get --data-urlencode "key=$1" "$QUORATE_URL/read") || return
  quorate_print .value <<<"$answer"
}

# A member of the last answer. An error goes to stderr, and is the exit code 1.
quorate_print() {
  jq --slurp "last | if .status == \"success\" then $1 else \"\(.error): \(.message)\n\" | halt_error(1) end"
}

# The keys that begin with a text, and then every change of them: a line each, for ever. Whenever that begins again, because the node no
# longer has the changes since it was asked last, the keys before `synced` are all that there are.
quorate_watch() {
  local last= id event data line pending
  while true; do
    id=$last event= data= pending=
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
        --get --data-urlencode "prefix=$1" --data initial=true --header "last-event-id: $last" "$QUORATE_URL/watch"
    )
    sleep 1
  done
}
