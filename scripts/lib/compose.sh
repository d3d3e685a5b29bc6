#!/usr/bin/env bash
# `docker compose` or `docker-compose`, whichever is installed, on this repository's docker-compose.yml and its override:
# scripts/lib/compose.sh up --detach. COMPOSE=docker-compose insists on that one, and
# QUORATE_COMPOSE=docker-compose.raft.yml takes the cluster of raft mode.
set -euo pipefail
file=$(cd "$(dirname "$0")/../.." >/dev/null && realpath "${QUORATE_COMPOSE:-docker-compose.yml}")

if [ -z "${COMPOSE:-}" ]; then
  if docker compose version >/dev/null 2>&1; then
    COMPOSE="docker compose"
  elif command -v docker-compose >/dev/null; then
    COMPOSE=docker-compose
  else
    echo "neither 'docker compose' nor 'docker-compose' is installed" >&2
    exit 1
  fi
fi
read -ra command <<<"$COMPOSE"
command+=(--file "$file")
# With --file, compose does not look for an override itself.
for override in "${file%/*}"/{compose,docker-compose}.override.{yml,yaml}; do
  if [[ $file == */docker-compose.yml && -f $override ]]; then
    command+=(--file "$override")
    break
  fi
done
exec "${command[@]}" "$@"
