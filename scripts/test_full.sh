#!/usr/bin/env bash
# The tests at full size: all seeds and repetitions, and the tests that need more than `cargo test` does.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh

missing=()
for tool in curl ip jq node openssl script setpriv setsid unshare mount \
  apt dropbear ssh sudo /lib/systemd/systemd-journald /usr/bin/python3; do
  PATH=$PATH:/usr/sbin command -v "$tool" >/dev/null || missing+=("$tool")
done
if command -v unshare >/dev/null && ! unshare --map-root-user --mount --pid --fork true 2>/dev/null; then
  missing+=("user namespaces")
fi
if [ ${#missing[@]} -gt 0 ]; then
  printf 'missing: %s\n' "${missing[@]}" >&2
  echo "On Debian the tools are in the packages curl, iproute2, jq, nodejs, openssl, bsdutils, util-linux, mount," >&2
  echo "dropbear-bin, openssh-client, sudo, systemd and python3." >&2
  exit 2
fi

# Only these targets have sizes. ONLY_IGNORED=1 is for a caller that has run them.
[ -n "${ONLY_IGNORED:-}" ] || FULL_SIZE=1 cargo test --locked --no-fail-fast --lib --test sim --test it

# Other tests are ignored too, and have scripts of their own.
mapfile -t needy < <(grep -rhA1 '^#\[ignore = .*scripts/test_full.sh' tests/it | sed -nE 's/^(async )?fn (\w+).*/::\2/p')
# The runbooks need real users, which only root can give to their namespaces.
[ "$(id -u)" -eq 0 ] || sudo --validate
log=$(mktemp)
trap 'rm "$log"' EXIT
FULL_SIZE=1 cargo test --locked --test it -- --ignored "${needy[@]}" | tee "$log"
grep -q "^test result: ok\. ${#needy[@]} passed" "$log"
