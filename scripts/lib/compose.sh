#!/usr/bin/env bash
# `docker compose` or `docker-compose`, whichever is installed, on this repository's docker-compose.yml:
# scripts/lib/compose.sh up --build --detach. COMPOSE=docker-compose insists on that one, and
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
exec "${command[@]}" --file "$file" "$@"
