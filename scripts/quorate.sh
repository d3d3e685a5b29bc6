#!/usr/bin/env bash
# Defines the function `quorate` in bash or zsh, which runs that command in a container next to a compose node:
#
#   source scripts/quorate.sh
#   quorate status                         the quorum cluster, or the raft cluster if only that runs
#   quorate status --url localhost:9000    the node that publishes this port
#
# The container sees only the working directory, and reads standard input only for the argument `-`.
# With rootless Docker, set QUORATE_CONTAINER_USER=0, so that it can write there.
# QUORATE_URL is ignored. QUORATE_TOKEN is passed on, and for a cluster with TLS also QUORATE_CA.

if [ "${BASH_SOURCE[0]:-}" = "$0" ]; then
  # shellcheck source=scripts/lib/help.sh
  . "$(dirname "$0")/lib/help.sh"
  echo "this file only defines a function, so load it into your shell: source $0" >&2
  exit 2
fi

# In zsh, $0 is the sourced file.
_quorate_clone=$(CDPATH='' cd -- "$(dirname "${BASH_SOURCE[0]:-$0}")/.." >/dev/null && pwd)

# _quorate_first ARGUMENT…: the first container that `docker compose ARGUMENT…` lists. Fails if there is none.
_quorate_first() { docker compose "$@" 2>/dev/null | sed -n 1p | grep .; }

# The node of a command without --url. The working directory may have a compose project of its own.
_quorate_default_node() {
  _quorate_first ps --quiet leader ||
    _quorate_first ps --quiet follower{1..5} ||
    _quorate_first --file docker-compose.raft.yml ps --quiet n{0..4} ||
    _quorate_first --file "$_quorate_clone/docker-compose.yml" ps --quiet leader ||
    _quorate_first --file "$_quorate_clone/docker-compose.yml" ps --quiet follower{1..5} ||
    _quorate_first --file "$_quorate_clone/docker-compose.raft.yml" ps --quiet n{0..4}
}

# _quorate_node_at HOST:PORT: the running node that publishes this port, or whose container has this name or id.
_quorate_node_at() {
  docker container ls --filter label=org.opencontainers.image.title=quorate \
    --filter label=com.docker.compose.service --format '{{.Names}} {{.ID}} {{.Ports}}' |
    awk -v host="${1%:*}" -v port="${1##*:}" '
      $1 == host || $2 == host "" { print $1 }
      host ~ /^(localhost|127\.0\.0\.1)$/ && $0 ~ " (127.0.0.1|0.0.0.0):" port + 0 "->" { print $1 }'
}

# _quorate_url_of NODE: its URL within its network. Commands repeat that in their hints, such as "to undo", so it
# has the container's name, which no node of another cluster has. 127.0.0.1 would fit them all.
_quorate_url_of() {
  docker container inspect --format '{{range .Config.Env}}{{println .}}{{end}}name={{slice .Name 1}}
id={{slice .Id 0 12}}
service={{index .Config.Labels "com.docker.compose.service"}}
networks={{len .NetworkSettings.Networks}}' "$1" | awk -F = '
    { node[$1] = $2 }
    END {
      # DNS cannot resolve a name of over 63 characters.
      if (length(node["name"]) > 63) node["name"] = node["id"]
      # A certificate has the name of the service. A disconnected node has no name at all.
      host = node["networks"] == 0 ? "127.0.0.1" : node["TLS_CERT"] ? node["service"] : node["name"]
      print (node["TLS_CERT"] ? "https" : "http") "://" host ":" node["PORT"]
    }'
}

# _quorate_resolve URL,…: the container has a localhost of its own, so each published port is replaced with its
# node's URL. Sets the caller's `urls` to the result, and `node` to the first of those nodes.
_quorate_resolve() {
  local rest=$1, url address found
  urls=''
  while [ -n "$rest" ]; do
    url=${rest%%,*}
    rest=${rest#*,}
    address=${url#*://}

    found=$(_quorate_node_at "${address%/}")
    if [ -n "$found" ]; then
      url=$(_quorate_url_of "$found")
      node=${node:-$found}
    fi
    urls+=,$url
  done
  urls=${urls#,}
}

quorate() {
  local arg previous='' node='' urls='' default_url image
  local input=false tty=false has_versions=false has_options=true
  local -a args credentials
  args=()

  for arg in "$@"; do
    if [[ $arg == - ]]; then input=true; fi
    if [[ $arg == -- ]]; then has_options=false; fi

    if [[ $has_options == false ]]; then
      args+=("$arg")
    elif [[ $previous == --url || $previous == --leader ]]; then
      _quorate_resolve "$arg"
      args+=("$urls")
    elif [[ $arg == --url=* || $arg == --leader=* ]]; then
      _quorate_resolve "${arg#*=}"
      args+=("${arg%%=*}=$urls")
    else
      if [[ $arg == --change || $arg == --change=* ]]; then has_versions=true; fi
      args+=("$arg")
    fi
    previous=$arg
  done

  # After `docker compose exec`, "to undo" names 127.0.0.1:5000, which here may be a node of the other cluster.
  if [[ $has_versions == true && -z $node && ($urls == *localhost:* || $urls == *127.0.0.1:*) ]]; then
    echo "no running compose node publishes $urls, so nothing was changed:" \
      "give --url the published port of the cluster that has these versions, such as localhost:8000" >&2
    return 7
  fi
  if [ -z "$node" ] && ! node=$(_quorate_default_node); then
    # Silent unless Docker or compose is the reason.
    docker compose --file "$_quorate_clone/docker-compose.yml" ps >/dev/null && echo 'no node is running' >&2
    return 7
  fi
  default_url=$(_quorate_url_of "$node")
  image=${QUORATE_IMAGE:-$(docker container inspect --format '{{.Config.Image}}' "$node")}

  credentials=(--env CLUSTER_TOKEN=local-only)
  if [[ -n ${QUORATE_TOKEN:-} ]]; then
    credentials=(--env QUORATE_TOKEN)
    if [[ ${urls:-$default_url} == https:* ]]; then credentials+=(--env QUORATE_CA); fi
  fi

  if [[ $input == false && -t 1 && -t 2 ]]; then tty=true; fi
  docker run --rm --init --interactive="$input" --tty="$tty" --network "container:$node" \
    --env QUORATE_URL="$default_url" "${credentials[@]}" --user "${QUORATE_CONTAINER_USER:-$(id -u):$(id -g)}" \
    --read-only --volume "$PWD:$PWD" --workdir "$PWD" --env TMPDIR="$PWD" "$image" "${args[@]}"
}

# So that `export -f quorate` is enough to use the function in a child shell.
if [ -n "${BASH_VERSION:-}" ]; then
  export _quorate_clone
  export -f _quorate_first _quorate_default_node _quorate_node_at _quorate_url_of _quorate_resolve
fi
