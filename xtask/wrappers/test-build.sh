#!/bin/sh
# Compiles the workspace's crates for the tests.
#
# The compiler is clippy, so that linting needs no separate pass over all dependencies.
#
# Test binaries are not optimised, because that takes longer than running them. The libraries that
# they link and the binaries that they start are. Cargo profiles cannot make this distinction.
for argument; do
    [ "$argument" = --test ] && exec clippy-driver "$@" -C opt-level=0
done
exec clippy-driver "$@"
