#!/usr/bin/env bash
# Tests clusters behind Debian's nginx: with its defaults, and with the files in contrib/nginx. Installs nginx if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

PATH=$PATH:/usr/sbin
need nginx
cargo test --test it -- --ignored http::nginx:: | tee "$target/nginx.log"
grep -q '^test result: ok\. [1-9]' "$target/nginx.log"
