#!/bin/sh
# Lints the workspace's crates in a build whose output is not used. A profile without optimisation
# would make cargo rebuild every dependency.
exec clippy-driver "$@" -D warnings -C opt-level=0
