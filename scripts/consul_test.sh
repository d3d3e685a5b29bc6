#!/usr/bin/env bash
# Tests Consul's KV and session API on clusters of both modes, on free ports of loopback: against a real Consul with random
# requests, and with the consul CLI and py-consul. Arguments go to pytest.
#
#   scripts/consul_test.sh                                        what `cargo build` has built
#   QUORATE_BIN=target/release/quorate scripts/consul_test.sh     another program
#   CONSUL_SEED=729 scripts/consul_test.sh -k random              other requests, or those of a failure
#   FULL_SIZE=1 scripts/consul_test.sh                            10,000 requests in each mode, and Patroni, Vault, Traefik,
#                                                                 OpenTofu, Celery and Ansible. Needs user namespaces
#
# Installs the programs with micromamba and pip into the target directory.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/consul.sh
. scripts/lib/consul.sh

tools=$target/consul-python
selection=(--ignore tests/consul/test_programs.py)
if [ "${FULL_SIZE:-}" = 1 ]; then
  selection=()
  # Ansible needs a newer Python than Debian's. A virtual environment keeps its Python, so each has its own.
  python=3.15
  conda "python=$python" postgresql=18.6 vault=2.0.1 traefik=3.7.1 opentofu=1.11.5
  tools=$target/consul-programs-$python
  wheel 'patroni[consul]==5.0.0' psycopg2-binary==2.9.13 celery==5.7.0 ansible==15.1.0
fi
prepare "${QUORATE_BIN:-$target/debug/quorate}"
exec pytest --quiet -p no:cacheprovider tests/consul "${selection[@]}" "$@"
