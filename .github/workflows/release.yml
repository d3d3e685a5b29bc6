# A pushed tag makes a draft release and an image. The logic is in the scripts, which also run by hand: CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Debian 12: the binary needs a glibc as new as the one that it is built with.
    container: rust:1.100.1-bookworm
    timeout-minutes: 180
    permissions:
      contents: read
    env:
      # The container's. rust-toolchain.toml follows `stable`.
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add llvm-tools
      - run: RELEASE_TAG="$GITHUB_REF_NAME" scripts/release.sh
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/dist
          if-no-files-found: error

  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Each artifact gets a directory.
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
      - run: scripts/release_files.sh "$GITHUB_REF_NAME" target/packages/*
        env:
          REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
      - run: >-
          gh release create "$GITHUB_REF_NAME" target/publish/*
          --draft --verify-tag --title "$GITHUB_REF_NAME" --notes-file target/publish.md
        env:
          GH_TOKEN: ${{ github.token }}

  # Last, because a registry has no drafts.
  image:
    needs: draft
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: scripts/release_image.sh "ghcr.io/$GITHUB_REPOSITORY" target/packages/*/*.tar.gz
