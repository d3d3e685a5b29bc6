#!/usr/bin/env bash
# Makes one image for several architectures from the tarballs of scripts/release.sh, and PUSHES it to a registry.
#
#   scripts/release_image.sh REPOSITORY TARBALL…    such as registry.example.org/quorate target/publish/*.tar.gz
#
# The image is REPOSITORY:VERSION, and its parts are REPOSITORY:VERSION-amd64 and REPOSITORY:VERSION-arm64.
# Run `docker login` first. It compiles nothing, and needs no emulator, because the tarball's Dockerfile only copies.
# Another architecture than this machine's needs BuildKit, which is the default where `docker buildx` is installed.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
[ $# -ge 2 ] || { echo "usage: $0 REPOSITORY TARBALL…" >&2 && exit 2; }
# The name of an image has no capitals, but that of a GitHub repository may.
repository=${1,,}
shift

fail() { echo "$0: $*: nothing was pushed" >&2 && exit 1; }

# The image's user must be able to start the binary.
umask 022
# An attestation would turn each part into a list, which `docker manifest` rejects.
export BUILDX_NO_DEFAULT_ATTESTATIONS=1
native=$(docker version --format '{{.Server.Arch}}')
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT

version=
parts=()
for tarball; do
  [[ $(basename "$tarball") =~ ^quorate-(.+)-(x86_64|aarch64)-linux\.tar\.gz$ && -f $tarball ]] ||
    fail "$tarball is no tarball of scripts/release.sh for x86_64 or aarch64"
  version=${version:-${BASH_REMATCH[1]}}
  [ "${BASH_REMATCH[1]}" = "$version" ] || fail "$tarball is not of version $version, as the first one is"
  case ${BASH_REMATCH[2]} in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
  esac

  context=$work/$architecture
  [ ! -e "$context" ] || fail "two tarballs are for $architecture"
  mkdir "$context"
  tar --extract --file "$tarball" --directory "$context" --strip-components=1

  part=$repository:$version-$architecture
  docker build --platform "linux/$architecture" --tag "$part" "$context" >&2
  if [ "$architecture" = "$native" ]; then
    [ "$(docker run --rm --network none "$part" --version)" = "quorate $version" ] ||
      fail "$part does not run as quorate $version"
  fi
  parts+=("$part")
done

# Unlike `docker push`, `docker manifest` does not by itself allow plain HTTP on loopback.
options=()
case $repository in localhost:* | 127.0.0.1:*) options+=(--insecure) ;; esac

for part in "${parts[@]}"; do docker push "$part" >&2; done
# A failed run may have left its list.
docker manifest rm "$repository:$version" >/dev/null 2>&1 || true
docker manifest create "${options[@]}" "$repository:$version" "${parts[@]}" >&2
docker manifest push --purge "${options[@]}" "$repository:$version" >&2
echo "$repository:$version"
