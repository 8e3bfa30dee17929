#!/bin/sh
# Runs rustc, and compiles test programs without optimisation. What they link and start stays optimised.
# Cargo's profiles cannot tell a package's tests from its library, and optimising tests takes longer than running them.
for argument; do
    [ "$argument" = --test ] && exec "$@" -C opt-level=0
done
exec "$@"
