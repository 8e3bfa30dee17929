#!/bin/sh
# Compiles without optimisation. A changed profile would make cargo rebuild every dependency, but a
# RUSTC_WRAPPER affects only the crates that must be compiled anyway.
exec "$@" -C opt-level=0
