# Tests on the real systems what `cargo xtask test --all` can only cross-compile or emulate.
name: Systems
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  system:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-latest, name: macos-arm64 }
          - { runner: ubuntu-24.04-arm, name: linux-arm64 }
          - { runner: windows-latest, name: windows-x86_64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: cargo install --locked --path hosts/native --root installed
      - run: cargo xtask up -- --help
      - run: cargo xtask package portable
      - run: node --test --test-reporter=spec tests/systems/directories.test.js
        env:
          DAYFLY: installed/bin/dayfly
      - if: runner.os == 'macOS'
        run: |
          brew install rabbitmq
          echo "$(brew --prefix)/sbin" >> "$GITHUB_PATH"
          dirname "$(find "$(brew --cellar)" -path '*/erlang*/bin/epmd' | head -n 1)" >> "$GITHUB_PATH"
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install --yes rabbitmq-server faketime
      - if: runner.os != 'Windows'
        run: cargo xtask test
      - if: runner.os != 'Windows'
        run: cargo xtask package lambda && cargo xtask package lambda --arm64
      - run: tar --create --gzip --file dayfly-${{ matrix.name }}.tar.gz --directory installed/bin .
      - uses: actions/upload-artifact@v6
        with:
          name: binary-${{ matrix.name }}
          path: dayfly-${{ matrix.name }}.tar.gz
          if-no-files-found: error
