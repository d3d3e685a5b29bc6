#!/usr/bin/env bash
# Runs scripts/release.sh, which takes QUORATE_BIN, and tests what it builds: scripts/package_test.sh [PART…]
#
#   files         the checksums, the tarball and its links, the licence notices (tests/package/notices.sh), and lintian
#   service       install, run, upgrade and remove the package under systemd, in a clean Debian (tests/package/service.sh)
#   image         the tarball's Dockerfile builds, and its node writes to a volume
#   kubernetes    contrib/kubernetes against the schemas (tests/package/manifests.py)
#   overlay       contrib/kubernetes-tls, rendered, against the schemas (tests/package/manifests_tls.py)
#   rollout       contrib/kubernetes/rollout.sh, with the controllers of two versions of Kubernetes (tests/package/rollout.py)
#   restore       contrib/kubernetes/restore.sh, likewise, with a failure at every step (tests/package/restore.py)
#
# Needs a local Docker engine, micromamba and user namespaces. It removes the containers, the network and the images that it makes.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

dist=$target/dist
name=quorate-package-test-$$
scratch=$(mktemp --directory)
clean_up() {
  rm -rf "$scratch"
  if docker image inspect "$name" >/dev/null 2>&1; then docker image rm "$name" >/dev/null; fi
}
trap clean_up EXIT

# This machine's release of Debian, because the binary needs its C library.
need_image() {
  if docker image inspect "$name" >/dev/null 2>&1; then return; fi
  need mmdebstrap
  mmdebstrap --quiet --variant=apt --include=systemd,systemd-sysv,dbus,curl,jq \
    "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" - | docker import - "$name" >/dev/null
}

unpack_tarball() { tar --extract --file "$dist"/*.tar.gz --directory "$scratch" --strip-components=1; }

part_files() {
  (cd "$dist" && sha256sum --check --strict SHA256SUMS)
  unpack_tarball
  dpkg-deb --fsys-tarfile "$dist"/*.deb | tar --extract --to-stdout ./usr/bin/quorate | cmp - "$scratch/quorate"
  "$scratch/quorate" --version
  local file
  for file in man/quorate.1.gz completions/quorate.bash contrib/systemd/quorate.service LICENSE-MIT; do
    [ -s "$scratch/$file" ] || { echo "the tarball lacks $file" >&2 && return 1; }
  done
  # The sources are not shipped. tests/architecture/docs.rs checks the links to them.
  find "$scratch" -name '*.md' |
    conda_run lychee 0.23.0 --offline --include-fragments --no-progress --exclude '/src/.*\.rs$' --files-from -
  tests/package/notices.sh "$scratch/THIRD-PARTY-NOTICES" "$scratch/quorate"
  dpkg-deb --fsys-tarfile "$dist"/*.deb | tar --extract --to-stdout ./usr/share/doc/quorate/THIRD-PARTY-NOTICES |
    cmp - "$scratch/THIRD-PARTY-NOTICES"
  need lintian
  lintian --allow-root --fail-on error,warning "$dist"/*.deb
}

part_service() {
  need_image
  trap 'docker rm --force "$name" >/dev/null' EXIT
  # systemd needs CAP_SYS_ADMIN for the mounts of a hardened unit, and a writable cgroup: the container's own.
  docker run --detach --name "$name" --hostname db1 --network none --cgroupns private --cap-add SYS_ADMIN \
    --security-opt apparmor=unconfined --tmpfs /run --tmpfs /tmp --env container=docker \
    --volume "$dist:/mnt/dist:ro" --volume "$PWD/tests/package:/mnt/test:ro" \
    --volume "$PWD/tests/fixtures/settings:/mnt/settings:ro" "$name" \
    sh -c 'umount --recursive /sys/fs/cgroup && mount --types cgroup2 cgroup2 /sys/fs/cgroup && exec /sbin/init' >/dev/null
  docker exec "$name" bash /mnt/test/service.sh /mnt/dist
}

part_image() {
  local base
  unpack_tarball
  base=$(sed -n 's/^FROM //p' "$scratch/Dockerfile")
  leftovers=("$name-node")
  trap 'docker rm --force --volumes "$name" >/dev/null; docker image rm "${leftovers[@]}" >/dev/null' EXIT
  if ! docker image inspect "$base" &>/dev/null; then
    leftovers+=("$base")
    need mmdebstrap
    docker pull "$base" || scripts/base_images.sh make node
  fi

  docker build --quiet --tag "$name-node" "$scratch"
  docker run --detach --name "$name" --network none --read-only --volume /data \
    --env MODE=raft --env HOST=127.0.0.1 "$name-node" >/dev/null
  docker exec "$name" quorate health --ready --wait 30s
  docker exec "$name" quorate put greeting 1
}

part_kubernetes() {
  wheel kubernetes-validate==1.37.0
  "$tools/bin/python" tests/package/manifests.py
}

part_overlay() {
  local version=1.34.3
  local prefix=$target/kubectl-$version
  [ -x "$prefix/bin/kubectl" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "kubernetes-client=$version"
  wheel kubernetes-validate==1.37.0
  PATH=$prefix/bin:$PATH KUBECONFIG=/dev/null "$tools/bin/python" -B tests/package/manifests_tls.py
}

# with_kubernetes VERSION TEST ARGUMENT…: runs a test in a network of its own, with that version on the PATH.
with_kubernetes() {
  local prefix=$target/kubernetes-$1
  need ip iproute2
  need openssl
  [ -x "$prefix/bin/kubectl" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge kubernetes-{server,client}="$1" etcd
  PATH=$prefix/bin:$PATH unshare --map-root-user --net python3 -B "${@:2}"
}

part_rollout() {
  with_kubernetes 1.30.3 tests/package/rollout.py
  with_kubernetes 1.34.3 tests/package/rollout.py
}

part_restore() {
  unpack_tarball
  with_kubernetes 1.30.3 tests/package/restore.py "$scratch/quorate" MaxUnavailableStatefulSet=false
  with_kubernetes 1.34.3 tests/package/restore.py "$scratch/quorate" MaxUnavailableStatefulSet=true
}

scripts/release.sh
run_parts "files service image kubernetes overlay rollout restore" "$@"
