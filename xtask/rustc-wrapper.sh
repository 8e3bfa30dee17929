#!/bin/sh
# Compiles the workspace's crates in the quick build.
#
# The compiler is clippy, so that linting needs no separate pass over all dependencies.
#
# Test binaries are not optimised, even in a package whose library is, because that takes longer
# than running them. Cargo profiles cannot make this distinction.
for argument; do
    [ "$argument" = --test ] && exec clippy-driver "$@" -C opt-level=0
done
exec clippy-driver "$@"
