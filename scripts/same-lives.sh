#!/usr/bin/env bash
# same-lives.sh BASE [FILTER...]: compares this checkout's simulation traces with those of another commit.
#
# A change that only moves or renames code must not change any event. ACCORD_SIM_SEEDS selects the seeds.
# The traces of the simulation's other tests are compared as well, unless filters select tests by name.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh

base="${1:?the commit to compare with}"
filters=("${@:2}")
commit="$(git rev-parse --verify "$base^{commit}")"
work="$(mktemp -d)"
trap 'git worktree remove --force "$work/base" 2>/dev/null || true; rm -rf "$work"' EXIT

# simulate CHECKOUT TARGET_DIR NAME: writes the events of all tests to NAME.events. The tests run in parallel, so
# the events are sorted by test.
simulate() {
    if ! (
        cd "$1"
        RUSTFLAGS="${RUSTFLAGS:-} --cfg tokio_unstable" CARGO_TARGET_DIR="$2" ACCORD_SIM_TRACE=1 \
            cargo test --profile quick --quiet -p accord-raft --features sim --test sim -- --nocapture "${filters[@]}"
    ) >"$work/$3.log" 2>&1; then
        echo "same-lives: the simulation failed in $1:"
        tail -n 20 "$work/$3.log"
        exit 1
    fi
    { grep -E '^[a-z_:]+: [0-9]+ ' "$work/$3.log" || true; } | LC_ALL=C sort -s -k1,1 >"$work/$3.events"
}

# Starts the base's target directory as a copy of this checkout's, so that it reuses the compiled dependencies.
# The two cannot share a directory: cargo would mistake one checkout's build of our crates for the other's.
copy_dependencies() {
    local target="$CARGO_TARGET_DIR/sim-base"
    [[ ! -d "$target" ]] || return 0
    rm -rf "$target.new"
    mkdir -p "$target.new/quick"
    cp -a "$CARGO_TARGET_DIR"/sim/quick/{.fingerprint,build,deps} "$target.new/quick"
    mv "$target.new" "$target"
}

simulate . "$CARGO_TARGET_DIR/sim" here
copy_dependencies
# Check out the base only now. Its files are then newer than every build, so cargo compiles our crates again.
git worktree add --quiet --detach "$work/base" "$commit"
simulate "$work/base" "$CARGO_TARGET_DIR/sim-base" there
events="$(wc -l <"$work/here.events")"
if [[ "$events" -eq 0 ]]; then
    echo "same-lives: the simulation printed no events"
    exit 1
fi
if cmp -s "$work/here.events" "$work/there.events"; then
    echo "same-lives: all $events events equal those of $base"
else
    echo "same-lives: the traces differ from those of $base. First difference:"
    diff "$work/there.events" "$work/here.events" | head -n 5 || true
    exit 1
fi
