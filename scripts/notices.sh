#!/usr/bin/env bash
# Prints THIRD-PARTY-NOTICES: the licences of all that is linked into the binary for this machine's architecture.
# The Dockerfile runs it too, so it needs only cargo and what every Debian has.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/.."
export LC_ALL=C

fail() { echo "$0: $*" >&2 && exit 1; }

heading() {
  work=$1
  printf '\n\n======== %s (%s)\n' "$work" "$2"
}

# notice TITLE TEXT: a text that many crates share is printed once.
declare -A first
notice() {
  printf '\n-------- %s\n\n%s\n' "$1" "${first[$2]:-$2}"
  : "${first[$2]:=The same text as $1 of $work, above.}"
}

# For a crate that is published without the text of its licence: standard_text DIRECTORY LICENCE.
standard_text() {
  local authors copyright
  if authors=$(sed -n '/^authors = \[/{:more; /]$/!{N; b more}; p}' "$1/Cargo.toml" | grep -o '"[^"]*"' | tr -d '"'); then
    copyright="Copyright (c) ${authors//$'\n'/, }"
  else
    copyright=$(grep --only-matching 'Copyright .*' "$1/Cargo.toml.orig") || fail "$work has no licence file, and names no authors"
  fi
  notice authors "$copyright"
  case $2 in
    MIT) notice MIT "$(sed -n '/^Permission/,$p' LICENSE-MIT)" ;;
    Apache-2.0 | "MIT OR Apache-2.0" | "Apache-2.0 OR MIT") notice Apache-2.0 "$(<LICENSE-APACHE)" ;;
    *) fail "$work has no licence file: add the text of \"$2\" to this script" ;;
  esac
}

# Our own packages are left out. Procedural macros and build scripts run in the compiler, and are not linked.
# Nor is graviola, which the client uses only without features.
crates=$(cargo tree --locked --package quorate --prune rustls-graviola --edges normal,no-proc-macro --prefix none --format '{p} {l}' --color never |
  sed '/^quorate\(-client\)\? /d; s/ (\*)$//' | sort --unique)

echo "quorate contains the following works of others. Each is listed with its licence, and the notices that its source has."

heading "The Rust standard library" "MIT OR Apache-2.0"
notice authors "Copyright (c) The Rust Project Contributors"
notice Apache-2.0 "$(<LICENSE-APACHE)"

heading uPlot MIT
notice LICENSE "$(<ui/uplot.LICENSE)"

while read -r name version licence; do
  heading "$name $version" "$licence"
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}"/)
  [ ${#sources[@]} -gt 0 ] || fail "the source of $work is not in cargo's registry directory"
  # At any depth, for the C libraries in -sys crates. A short file only points to another, which may not be published.
  files=$(find "${sources[0]}" -type f -size +100c -regextype posix-extended \
    -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' ! -name '*.toml' -printf '%P\n' | sort)
  grep --quiet --ignore-case --extended-regexp '^(licen[cs]e|copying)[^/]*$' <<<"$files" || standard_text "${sources[0]}" "$licence"
  for file in $files; do notice "$file" "$(<"${sources[0]}$file")"; done
  # SQLite has no licence file.
  if [ "$name" = libsqlite3-sys ]; then
    blessing=$(grep --max-count 1 --after-context 5 'disclaims copyright' "${sources[0]}sqlite3/sqlite3.h")
    notice "sqlite3/sqlite3.h" "$blessing"
  fi
done <<<"$crates"
