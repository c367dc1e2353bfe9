#!/usr/bin/env bash
# The RUSTC_WORKSPACE_WRAPPER of the quick build: compiles test binaries without optimization, which would take half of
# the build. The libraries and the nodes under test keep the profile.
# Cargo's profiles cannot express this, because they apply to all targets of a package.
set -euo pipefail

case "${CARGO_CRATE_NAME:-}" in
# These tests are CPU-bound: the model checker and the storage tests.
accord_consensus | store) ;;
*) if [[ " $* " == *" --test "* ]]; then set -- "$@" -C opt-level=0; fi ;;
esac
exec "$@"
