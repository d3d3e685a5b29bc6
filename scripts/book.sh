#!/usr/bin/env bash
# Builds the manual into target/book/html, and checks links and their anchors, offline: scripts/book.sh [PART…].
# The parts are listed in the last line. Installs pinned tools into the target directory, with micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

book=$target/book

# list_files PATHSPEC…: the matching files, committed or not.
list_files() {
  local file
  git -c core.quotePath=false ls-files --cached --others --exclude-standard -- "$@" | while IFS= read -r file; do
    if [ -f "$file" ]; then echo "$file"; fi
  done
}

check_links() { conda_run lychee 0.23.0 --offline --include-fragments --no-progress "$@"; }

# The pages as a Git host shows them.
part_markdown() { list_files '*.md' | check_links --files-from -; }

# The pages that messages, alerts and comments refer to.
part_references() {
  mkdir -p "$book"
  git grep --untracked -IhoE '\bdocs/[A-Za-z0-9/_-]+\.md(#[a-z0-9_-]+)?' -- ':!*.md' | sort --unique |
    sed 's|.*|- [&](/&)|' >"$book/references.md"
  check_links --root-dir "$PWD" "$book/references.md"
}

# The book has the layout of the repository, so the same relative links work in both, also those to source files.
part_html() {
  local page status=0
  rm -rf "$book/pages"
  mkdir -p "$book/pages"
  list_files ':!tests/' ':!fuzz/' ':!.*' ':!docs/SUMMARY.md' | xargs --delimiter='\n' cp --parents --target-directory="$book/pages"
  sed 's|](|](docs/|; s|docs/\.\./||' docs/SUMMARY.md >"$book/pages/SUMMARY.md"
  cp book.toml "$book"
  conda_run mdbook 0.5.2 build "$book"
  while IFS= read -r page; do
    if [ ! -f "$book/html/${page%.md}.html" ]; then
      echo "$page is not in docs/SUMMARY.md" >&2
      status=1
    fi
  done < <(find "$book/pages" -name '*.md' ! -name SUMMARY.md -printf '%P\n')
  sed -n 's|.*](\(.*\)\.md)$|\1.html|p' "$book/pages/SUMMARY.md" | (cd "$book/html" && check_links --files-from - index.html)
  return "$status"
}

run_parts "markdown references html" "$@"
