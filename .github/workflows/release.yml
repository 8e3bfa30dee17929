name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid --package dayfly | sed 's/.*[#@]//')"
      - run: cargo xtask package
      - run: cargo xtask package source
      - run: cargo xtask package lambda-layer
      - run: cargo xtask package spin
      - run: packaging/collect-release target/assets
      - uses: actions/upload-artifact@v6
        with:
          name: assets
          path: target/assets
          if-no-files-found: error
  systems:
    uses: ./.github/workflows/systems.yml
  release:
    needs: [packages, systems]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: assets
          merge-multiple: true
      - run: cd assets && sha256sum -- dayfly* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" assets/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
