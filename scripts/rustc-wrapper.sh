#!/usr/bin/env bash
# The RUSTC_WORKSPACE_WRAPPER of `make test`: compiles test binaries without optimization, which would take half of
# the build. The libraries and the nodes under test keep the dev profile.
# Cargo's profiles cannot express this, because they apply to all targets of a package.
set -euo pipefail

case "${CARGO_CRATE_NAME:-}" in
# These tests are CPU-bound: the model checker, the storage tests and the scan of the source.
accord_consensus | store | architecture) ;;
*) if [[ " $* " == *" --test "* ]]; then set -- "$@" -C opt-level=0; fi ;;
esac
exec "$@"
