# Builds the NIF and the CLI for each target, packages them with `bin/release`, and drafts a
# release. Publishing is manual: review the draft, then run `bin/release publish`.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency:
  group: release-${{ github.ref }}
  cancel-in-progress: false

jobs:
  build:
    name: ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    strategy:
      matrix:
        include:
          # Build against an old glibc, because binaries need at least the version they link to.
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04, image: "rust:1.91-bullseye" }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm, image: "rust:1.91-bullseye" }
          - { target: x86_64-unknown-linux-musl, runner: ubuntu-24.04, image: "rust:1.91-alpine" }
          - { target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm, image: "rust:1.91-alpine" }
          - { target: aarch64-apple-darwin, runner: macos-15 }
          - { target: x86_64-apple-darwin, runner: macos-15 }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Avoids `container:`, because actions do not run in Alpine containers on ARM.
      - name: Build in the image
        if: matrix.image
        env:
          IMAGE: ${{ matrix.image }}
        run: docker run --rm --volume "$PWD:/tiebeam" --workdir /tiebeam "$IMAGE" bin/release build
      - name: Build on macOS
        if: ${{ !matrix.image }}
        env:
          TARGET: ${{ matrix.target }}
        run: |
          rustup target add "$TARGET"
          bin/release build
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ matrix.target }}
          path: dist/
          if-no-files-found: error

  draft:
    name: draft
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write # for the draft
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: dist
          merge-multiple: true
      - name: Pack
        env:
          TIEBEAM_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
          RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
        run: |
          bin/setup
          mix local.hex --force
          bin/release package
          tar -czf "dist/package-$GITHUB_REF_NAME.tar.gz" -C dist package
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" dist/SHA256SUMS dist/*.*
