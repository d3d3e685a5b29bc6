#!/usr/bin/env bash
# Builds a Debian package, a tarball and their SHA256SUMS for this machine's architecture, in target/dist.
#
#   QUORATE_BIN    the binary to package; by default that of scripts/pgo.sh, or a plain release build if that lacks a tool
#   MAINTAINER     "Name <address>" for the package; by default the author of the last commit
#   RELEASE_TAG    fail unless this is the tag of the checkout's version, such as v1.2.3, and the binary has its profile
#
# Installs cargo-deb into the target directory, unless PATH has the pinned version. Prints the paths of the three files.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
binary=${QUORATE_BIN:+$(realpath "$QUORATE_BIN")}
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh
umask 022

fail() { echo "$*: nothing was packaged" >&2 && exit 1; }

version=$(cargo pkgid --locked | sed 's/.*[#@]//')
tag=${RELEASE_TAG:-}
if [ -n "$tag" ] && [ "$tag" != "v$version" ]; then fail "the tag is $tag, but this checkout needs v$version"; fi

cargo_deb_version=3.8.0
PATH=$tools/bin:$PATH
{
  need dpkg-shlibdeps dpkg-dev
  need strip binutils
  if [ "$(cargo-deb --version 2>/dev/null)" != "cargo-deb $cargo_deb_version" ]; then
    cargo install --debug --locked --root "$tools" "cargo-deb@$cargo_deb_version"
  fi
} >&2

omission=
# With 3, it has named the tool that it lacks. Any other failure is ours too.
[ -n "$binary" ] || binary=$(scripts/pgo.sh) || [ $? -eq 3 ]
# pgo.sh leaves this file only after it has checked that the build has used the profile.
if [ -n "$tag" ] && ! cmp --silent "$binary" "$target/pgo/quorate"; then
  fail "a release needs the binary with profile-guided optimisation, which scripts/pgo.sh builds"
fi
if [ -z "$binary" ]; then
  # Printed at the end, where the build's output does not bury it.
  omission="packaged without profile-guided optimisation, so the binary is slower: scripts/pgo.sh says what it needs"
  CARGO_PROFILE_RELEASE_STRIP=debuginfo cargo build --locked --release --bin quorate
  binary=$target/release/quorate
fi
found=$("$binary" --version)
[ "$found" = "quorate $version" ] || fail "$binary is \"$found\", but this checkout is quorate $version"
maintainer=${MAINTAINER:-$(git log -1 --format='%an <%ae>')}
# Files get the time of the commit, not of the build.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

mkdir -p "$target"
stage=$(mktemp --directory "$target/package.XXXXXX")
trap 'rm -rf "$stage"' EXIT
# cargo-deb gets $stage as its target directory, so this is the `target/release` of its assets in Cargo.toml.
built=$stage/release
mkdir -p "$built/man" "$built/completions" "$stage/dist"

# The symbol table stays, for backtraces.
strip --strip-debug -o "$built/quorate" "$binary"
"$built/quorate" man --dir "$built/man"
gzip -9 --no-name "$built"/man/*.1
"$built/quorate" completions bash >"$built/completions/quorate.bash"
"$built/quorate" completions zsh >"$built/completions/_quorate"
"$built/quorate" completions fish >"$built/completions/quorate.fish"
scripts/notices.sh >"$built/THIRD-PARTY-NOTICES"
# In Debian's order, 1.0.0~rc.1 comes before 1.0.0.
deb_version=${version/-/\~}-1
printf 'quorate (%s) stable; urgency=medium\n\n  * Release %s: see changelog.gz.\n\n -- %s  %s\n' "$deb_version" "$version" \
  "$maintainer" "$(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")" | gzip -9 --no-name >"$built/changelog.Debian.gz"

CARGO_TARGET_DIR=$stage cargo-deb --package quorate --locked --no-build --no-strip --deb-version "$deb_version" --maintainer "$maintainer" \
  --output "$stage/dist/" >/dev/null

name=quorate-$version-$(uname -m)-linux
mkdir "$stage/$name"
# The same documents as in the package.
dpkg-deb --fsys-tarfile "$stage"/dist/*.deb | tar --extract --directory "$stage/$name" --strip-components=5 ./usr/share/doc/quorate
cp -r "$built"/{quorate,man,completions} contrib "$stage/$name"
rm -r "$stage/$name"/{contrib/debian,changelog*,copyright}
add_dockerfile "$stage/$name"
tar --create --directory "$stage" --sort=name --owner=0 --group=0 --numeric-owner --mode=u+rw,go=rX \
  --mtime "@$SOURCE_DATE_EPOCH" "$name" | gzip --no-name >"$stage/dist/$name.tar.gz"

(cd "$stage/dist" && sha256sum -- *.deb *.tar.gz >SHA256SUMS)
rm -rf "$target/dist"
mv "$stage/dist" "$target/dist"
printf '%s\n' "$target"/dist/{*.deb,*.tar.gz,SHA256SUMS}
[ -z "$omission" ] || echo "$0: $omission" >&2
