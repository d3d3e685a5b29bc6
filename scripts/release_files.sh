#!/usr/bin/env bash
# Collects the files of a release in target/publish, and writes its notes to target/publish.md. It uploads nothing.
#
#   scripts/release_files.sh TAG DIRECTORY…    DIRECTORY: the target/dist of scripts/release.sh, one per architecture
#
# The files are the packages and tarballs, the Python wheel, and one SHA256SUMS. The notes are the version's section
# of the changelog. With REPOSITORY_URL, such as https://github.com/OWNER/NAME, their links lead to the tag's files.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
[ $# -ge 2 ] || { echo "usage: $0 TAG DIRECTORY…" >&2 && exit 2; }
tag=$1
version=${tag#v}
directories=()
for directory in "${@:2}"; do directories+=("$(realpath --canonicalize-existing "$directory")"); done
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

fail() { echo "$0: $*" >&2 && exit 1; }

mkdir -p "$target"
stage=$(mktemp --directory "$target/publish.XXXXXX")
trap 'rm -rf "$stage"' EXIT
files=$stage/files
mkdir "$files"

notes=$(awk -v version="$version" '/^## / { is_wanted = $2 == version; next } is_wanted' CHANGELOG.md | sed '/./,$!d')
[ -n "$notes" ] || fail "CHANGELOG.md has no section \"## $version\""
if [ -n "${REPOSITORY_URL:-}" ]; then
  base=$REPOSITORY_URL/blob/$tag
  notes=$(sed --regexp-extended "s|\]\(#|](CHANGELOG.md#|g; s|\]\(([^):]+)\)|]($base/\1)|g" <<<"$notes")
fi

for directory in "${directories[@]}"; do
  (cd "$directory" && sha256sum --check --strict --quiet SHA256SUMS) || fail "$directory is damaged or incomplete"
  for file in "$directory/quorate-$version"-*-linux.tar.gz "$directory"/*.deb; do
    [ -f "$file" ] || fail "$directory has no packages of quorate $version"
    # GitHub would rename the package of 1.0.0~rc.1 like this, and SHA256SUMS would then miss it.
    name=$(basename "$file" | tr '~' .)
    [ ! -e "$files/$name" ] || fail "two directories have $name"
    cp "$file" "$files/$name"
  done
done

wheel build==1.6.1 flit_core==4.2.0 >&2
"$tools/bin/python" -m build --no-isolation --wheel --outdir "$files" clients/python >&2
# Python writes 1.0.0-rc.1 as 1.0.0rc1.
python_version=$(sed --regexp-extended 's/-([a-z]+)\.?/\1/' <<<"$version")
[ -f "$files/quorate-$python_version-py3-none-any.whl" ] ||
  fail "the Python client is not version $python_version: set it in clients/python/src/quorate/__init__.py"

(cd "$files" && sha256sum -- *.deb *.tar.gz *.whl >SHA256SUMS)
# flit leaves the wheel readable only to its owner.
chmod 644 "$files"/*
rm -rf "$target/publish"
mv "$files" "$target/publish"
printf '%s\n' "$notes" >"$target/publish.md"
printf '%s\n' "$target"/publish/* "$target/publish.md"
