name: Set up
description: Installs what cargo xtask cannot install by itself, in a Debian container with Rust.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update
        apt-get install --yes --no-install-recommends procps python3-pip python3-venv
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
