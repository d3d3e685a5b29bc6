#!/usr/bin/env bash
# Measures the figures of docs/bench.md in one run: quorum mode compared with Valkey, and raft mode with etcd.
#
#   scripts/compare_peers.sh page --markdown docs/bench.md   every figure of that page: about half an hour
#   scripts/compare_peers.sh page --pgo BINARY       the same, with the binary of scripts/pgo.sh too: about an hour
#   scripts/compare_peers.sh page --rows elections --against BINARY   one section, and another build's figures
#   scripts/compare_peers.sh page --rows disks --peers quorate,valkey   the default write, and Valkey's WAITAOF
#   scripts/compare_peers.sh page --rows programs    the client libraries and the command: about five minutes
#   scripts/compare_peers.sh page --rows mirrors,defaults   mirrors and Redis's caches; Python's defaults and etcd
#   scripts/compare_peers.sh page --peers quorate,raft       no other system, so none is installed
#   scripts/measure.sh page --help                   builds the measuring program, and lists all its options
#
# Installs the systems that are to be measured and are missing. Valkey and Redis (with micromamba) and the etcd of
# Debian unstable go into the target directory. If that etcd does not run here, the system's is installed with apt-get,
# without letting its service start, and stays installed. VALKEY_BIN, REDIS_BIN and ETCD_BIN name other servers.
# The Python client and its peers go into a venv in the target directory, unless PYTHON_BIN names a Python with them.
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

# from_conda_forge NAME VERSION: installs NAME-server in the target directory, unless that has it.
from_conda_forge() {
    local prefix=${CARGO_TARGET_DIR:-target}/$1
    [[ $("$prefix/bin/$1-server" --version 2>/dev/null) != *"v=$2 "* ]] || return 0
    if ! command -v micromamba >/dev/null; then
        echo "$1-server is missing: install micromamba, or set ${1^^}_BIN" >&2
        exit 2
    fi
    micromamba create --quiet --yes --prefix "$(realpath --canonicalize-missing "$prefix")" \
        --channel conda-forge "$1-server=$2"
}

if wants --peers valkey "$@" && [ -z "${VALKEY_BIN:-}" ]; then from_conda_forge valkey 9.1.0; fi
if wants --peers redis "$@" && [ -z "${REDIS_BIN:-}" ]; then from_conda_forge redis 8.8.0; fi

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

if { wants --rows programs "$@" || wants --rows mirrors "$@" || wants --rows defaults "$@"; } && [ -z "${PYTHON_BIN:-}" ]; then
    venv=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/programs")
    [ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
    # pip installs a directory anew each time, so the client is that of the checkout. etcd-sdk-python imports
    # protobuf without requiring it.
    "$venv/bin/pip" install --quiet --disable-pip-version-check ./clients/python redis==8.2.1 hiredis==3.5.0 \
        etcd-sdk-python==0.0.7 grpcio==1.86.1 protobuf==7.37.1
    export PYTHON_BIN=$venv/bin/python
fi
exec scripts/measure.sh "$@"
