#!/usr/bin/env bash
# Fails unless NOTICES covers all that is in BINARY: notices.sh NOTICES BINARY. scripts/package_test.sh runs it.
set -euo pipefail
notices=$1 binary=$2
[ -s "$notices" ] || { echo "$notices is missing" >&2 && exit 1; }

linked=$(cargo tree --locked --package quorate --prune rustls-graviola --edges normal,no-proc-macro --prefix none --color never |
  cut -d ' ' -f 1,2 | grep --invert-match --extended-regexp '^quorate(-client)? ')
# A second witness: panic messages name their source files. Those of the standard library's crates are not in a registry.
named=$(grep --text --only-matching --perl-regexp '/registry/src/[^/]+/\K[\w-]+?-\d+\.\d+\.\d+[\w.+-]*(?=/)' "$binary" |
  sed -E 's/-([0-9]+\.[0-9]+\.)/ v\1/') || { echo "$binary names no crate" >&2 && exit 1; }
# A heading counts only if a text follows it.
covered=$(awk '/^======== / { work = $2 " " $3 } /^-------- / && $2 != "authors" { print work }' "$notices")
missing=$(comm -23 <(sort --unique <<<"$linked"$'\n'"$named") <(sort --unique <<<"$covered"))

# uPlot, SQLite, mimalloc, AWS-LC and the standard library, which are no crates.
for text in "Leon Sorokin" "here is a blessing" "Microsoft Corporation, Daan Leijen" "The OpenSSL Project" "The Rust standard library"; do
  grep --quiet --fixed-strings "$text" "$notices" || missing+=${missing:+$'\n'}$text
done
[ -z "$missing" ] || { echo "$notices lacks: ${missing//$'\n'/; }" >&2 && exit 1; }
