#!/usr/bin/env bash
# cargo.sh BUILD COMMAND [ARGUMENT...]: runs `cargo build`, `cargo test`, `cargo nextest run` or `cargo nextest list`
# in one of the project's builds (docs/adr/0058). Another selection of packages or features would compile everything
# again.
#
#   dev     unoptimised, without jemalloc, S3 and planted bugs: `make run` and `make test`
#   quick   optimised, with all of them: the other tests, and the campaigns
#   sim     the simulation
#   fuzz    the fuzzer, with the dependencies of `quick`
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh
PATH="$ACCORD_CACHE/tools/cargo-nextest/bin:$PATH"
# Make's job limit must not apply to cargo.
unset MAKEFLAGS

# Compiling a crate's tests takes as long as compiling the crate, so a build omits those that its tier does not run.
readonly NOT_IN_DEV=(--exclude=accord-{jepsen,load})
readonly NOT_IN_QUICK=(--exclude=accord-{common,machine,os,raft,raft-groups,runtime,transport,types})

profile=quick
case "${1:-}" in
dev) profile=dev selection=(--workspace "${NOT_IN_DEV[@]}" --no-default-features) ;;
quick)
    selection=(--workspace "${NOT_IN_QUICK[@]}" --features "accord/planted-bugs,accord-load/scenarios")
    export RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc-wrapper.sh"
    ;;
sim)
    selection=(--package accord-raft --features sim --test sim)
    # Seeding Tokio's random number generator requires `tokio_unstable`. Cargo locks its target directory, so a
    # separate one lets this build run beside the others.
    export RUSTFLAGS="${RUSTFLAGS:-} --cfg tokio_unstable" CARGO_TARGET_DIR="$CARGO_TARGET_DIR/sim"
    ;;
fuzz)
    selection=(--workspace "${NOT_IN_QUICK[@]}" --features "accord/fuzzing,accord-load/scenarios" --bin accord-fuzz)
    export RUSTC_WORKSPACE_WRAPPER="$PWD/fuzz/rustc-wrapper.sh"
    ;;
*) echo "cargo.sh: the build must be dev, quick, sim or fuzz" >&2 && exit 2 ;;
esac
# CI fails if Cargo.lock is out of date.
selection+=(${CI:+--locked})

case "${2:?a cargo command}" in
# There are no Rust examples. Selecting them enables the dev-dependencies' features, as a build of the tests does.
build) exec cargo build --profile "$profile" "${selection[@]}" --examples "${@:3}" ;;
nextest) exec cargo nextest "${3:?run or list}" --cargo-profile "$profile" "${selection[@]}" "${@:4}" ;;
*) exec cargo "$2" --profile "$profile" "${selection[@]}" "${@:3}" ;;
esac
