# Attaches the packages and SBOMs of `make dist` to the release of a tag. A new release is a draft; released/README.md has the steps.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    strategy:
      matrix:
        # Only the build for the runner's own amd64 uses profile-guided optimisation.
        arch: [amd64, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.95.0-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag names the version
        run: |
          version=$(cargo pkgid --locked --package etcd-rs | sed 's/.*[@#]//')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "The tag must be v$version." >&2; exit 1; }
      - run: make dist ARCH=${{ matrix.arch }}
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.arch }}
          path: dist/${{ matrix.arch }}
          if-no-files-found: error

  attach:
    needs: dist
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v7
      # Both builds have a SHA256SUMS, and the Debian package with etcd's names.
      - name: Merge the architectures
        run: |
          mkdir packages
          for dist in dist-arm64 dist-amd64; do
            (cd "$dist" && sha256sum --check SHA256SUMS && cp etcd-rs* ../packages)
          done
          cd packages
          sha256sum etcd-rs* >SHA256SUMS
      - name: Attach the packages
        run: |
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md has the steps to upgrade."
          gh release upload "$GITHUB_REF_NAME" --clobber packages/*
