#!/usr/bin/env bash
# scripts/lib/windows_copy.sh DIR: copies what a build needs into a new directory, with CRLF and without exec bits.
# All copies of one tree are equal, so they share Docker's build cache.
set -euo pipefail
copy=$(realpath "$1")
cd "$(dirname "$0")/../.."

mkdir "$copy"
# shellcheck disable=SC2046 # patterns, one a word
cp --recursive --parents --no-preserve=mode .cargo .dockerignore Dockerfile docker-compose.yml $(sed -n 's/^!//p' .dockerignore) "$copy"
grep --recursive --files-with-matches --binary-files=without-match --null . "$copy" | xargs --null sed --in-place --null-data 's/\n/\r\n/g'
