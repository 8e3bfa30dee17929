#!/bin/sh
# rustc wrapper that compiles test binaries without optimisation. The libraries that they link and
# the binaries that they start stay optimised. Optimising tests takes longer than running them, and
# Cargo profiles cannot configure a package's tests separately from its library.
for argument; do
    [ "$argument" = --test ] && exec "$@" -C opt-level=0
done
exec "$@"
