#!/usr/bin/env bash
# Measures the figures of docs/bench.md in one run: quorum mode compared with Valkey, and raft mode with etcd.
#
#   scripts/compare_peers.sh page --markdown docs/bench.md   every figure of that page: about half an hour
#   scripts/compare_peers.sh page --pgo BINARY       the same, with the binary of scripts/pgo.sh too: about an hour
#   scripts/compare_peers.sh page --rows elections --against BINARY   one section, and another build's figures
#   scripts/compare_peers.sh page --rows disks --peers quorate,valkey   the default write, and Valkey's WAITAOF
#   scripts/compare_peers.sh page --rows programs    the client libraries and the command: about five minutes
#   scripts/compare_peers.sh page --peers quorate,raft       neither Valkey nor etcd, so neither is installed
#   scripts/measure.sh page --help                   builds the measuring program, and lists all its options
#
# Installs the systems that are to be measured and are missing. Valkey (with micromamba) and the etcd of Debian
# unstable go into the target directory. If that etcd does not run here, the system's is installed with apt-get,
# without letting its service start, and stays installed. VALKEY_BIN and ETCD_BIN name other servers.
# The Python client and redis-py go into a venv in the target directory, unless PYTHON_BIN names a Python with both.
# Builds, measures on loopback alone, prints tables, and leaves no process behind. docs/bench.md has the method.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."

if [ "${1:-}" != page ]; then
    echo "usage: scripts/compare_peers.sh page [OPTION…]; --help has examples" >&2
    exit 2
fi

# wants --peers|--rows NAME OPTIONS: whether this run measures that system or section.
wants() {
    local option=$1 name=$2
    shift 2
    case " $* " in
        *" --list "*) false ;;
        *" $option"*) case " $* " in *"$name"*) true ;; *) false ;; esac ;;
        *) true ;;
    esac
}

as_root=()
[ "$(id -u)" -eq 0 ] || as_root=(sudo)
# What Debian asks before it starts a service; 101 forbids it.
policy=/usr/sbin/policy-rc.d
remove_policy() { "${as_root[@]}" rm -f "$policy"; }

install() {
    if [ ! -e "$policy" ]; then
        trap remove_policy EXIT
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
        "${as_root[@]}" chmod 755 "$policy"
    fi
    "${as_root[@]}" apt-get update --quiet=2
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install --quiet=2 --yes --no-install-recommends "$@"
    echo "installed, and its service not started: $* (apt-get purge removes it)" >&2
}

valkey_version=9.1.0
valkey=${CARGO_TARGET_DIR:-target}/valkey
if wants --peers valkey "$@" && [ -z "${VALKEY_BIN:-}" ] &&
    [[ $("$valkey/bin/valkey-server" --version 2>/dev/null) != *"v=$valkey_version "* ]]; then
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$(realpath --canonicalize-missing "$valkey")" \
            --channel conda-forge "valkey-server=$valkey_version"
    else
        echo "Valkey is missing: install micromamba, or set VALKEY_BIN" >&2
        exit 2
    fi
fi

# unpack_etcd DIRECTORY: unpacks the etcd of Debian unstable there, from this system's mirror, with package lists of its own.
unpack_etcd() (
    lists=$(mktemp --directory)
    trap 'rm -rf "$lists"' EXIT
    apt=(apt-get --quiet=2 --option Dir::Etc::SourceList="$lists/sources.list" --option Dir::Etc::SourceParts=-
        --option Dir::State::Lists="$lists/lists" --option Dir::Cache="$lists")
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p) &&
        cd "$lists" && mkdir --parents lists/partial "$1" &&
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror unstable main" >sources.list &&
        "${apt[@]}" update && "${apt[@]}" download etcd-server etcd-client &&
        dpkg-deb --extract etcd-server_*.deb "$1" && dpkg-deb --extract etcd-client_*.deb "$1"
)

etcd=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/etcd")
etcd_runs() { "$etcd/usr/bin/etcd" --version && "$etcd/usr/bin/etcdctl" version; } &>/dev/null
if wants --peers etcd "$@" && [ -z "${ETCD_BIN:-}" ] && ! etcd_runs && ! { unpack_etcd "$etcd" && etcd_runs; }; then
    echo "the etcd of Debian unstable is not available here: this system's takes its place" >&2
    rm -f "$etcd/usr/bin/etcd"
fi

if wants --peers etcd "$@" && [ ! -x "$etcd/usr/bin/etcd" ] && [ -z "${ETCD_BIN:-}" ] && ! hash etcd etcdctl 2>/dev/null; then
    # In a shell of its own, so that what it does at its end is done before the measuring begins.
    (install etcd-server etcd-client)
fi

if wants --rows programs "$@" && [ -z "${PYTHON_BIN:-}" ]; then
    venv=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/programs")
    [ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
    # pip installs a directory anew each time, so the client is that of the checkout.
    "$venv/bin/pip" install --quiet --disable-pip-version-check ./clients/python redis==8.2.1 hiredis==3.5.0
    export PYTHON_BIN=$venv/bin/python
fi
exec scripts/measure.sh "$@"
