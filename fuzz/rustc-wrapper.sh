#!/usr/bin/env bash
# The RUSTC_WORKSPACE_WRAPPER of `make fuzz`: adds libFuzzer's coverage counters to our crates, with stable Rust.
set -euo pipefail

case "${CARGO_CRATE_NAME:-}" in
# These hold no fuzz target.
accord_cli | accord_jepsen | accord_load) set -- "$@" -C opt-level=0 ;;
accord*) set -- "$@" -C passes=sancov-module \
    -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares} ;;
esac
exec "$@"
