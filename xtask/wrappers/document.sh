#!/bin/sh
# Makes `cargo test --doc` generate the documentation instead of testing it. This uses the libraries
# of the test build, whereas `cargo doc` would check all dependencies again.
for argument; do
    shift
    [ "$argument" = --test ] || set -- "$@" "$argument"
done
exec rustdoc "$@" -D warnings --out-dir "$CARGO_TARGET_DIR/debug/doc"
