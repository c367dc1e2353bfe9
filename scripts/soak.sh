#!/usr/bin/env bash
# soak.sh TIME [SEED]: runs the randomized tests with new seeds. `make soak` calls this script.
#
# Each of the seven parts gets a seventh of TIME, and finishes the run that it has begun. Builds do not count. A failed
# part stops no other, and the output ends with the commands that failed.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=scripts/env.sh
. scripts/env.sh

readonly PARTS=7 SIM_SEEDS_PER_RUN=16

if [[ ! "${1:-}" =~ ^([1-9][0-9]*)([smh])$ || ! "${2:-1}" =~ ^(0|[1-9][0-9]{0,14})$ ]]; then
    echo "soak: TIME must be a duration such as 90s, 30m or 2h, and SEED a number" >&2
    exit 2
fi
case "$1" in *s) unit=1 ;; *m) unit=60 ;; *h) unit=3600 ;; esac
share=$(((${1%?} * unit + PARTS - 1) / PARTS))
seed="${2:-$((RANDOM << 15 | RANDOM))}"
echo "soak: seed $seed, $share s for each part"
# The inner commands must not inherit this run's TIME, SEED or ARGS.
unset MAKEFLAGS TIME SEED ARGS

failed=()
attempt() {
    scripts/phase.sh "$*" "$@" && return
    failed+=("${*@Q}")
    return 1
}

# repeat FUNCTION: calls the function with 0, 1 and so on, until it fails or the part's time is over.
repeat() {
    local end=$((SECONDS + share)) run=0
    while "$1" $((run++)) && ((SECONDS < end)); do :; done
}

properties() {
    local seeds=(env {PROPTEST_RNG,ACCORD}_SEED=$((seed + $1)))
    attempt "${seeds[@]}" ACCORD_TIER=first scripts/test.sh rust --profile first -E 'not (binary(it) | binary(faults))' &&
        attempt "${seeds[@]}" ACCORD_TIER=rest scripts/test.sh rust \
            -E 'not (binary(it) | binary(faults) | test(/^core::tests::checker::/))' \
            -E 'binary(it) & test(/^(bad_requests|leader_loss|peer_port|read_your_writes|snapshots)::/)'
}

simulation() {
    local first=$((seed + $1 * SIM_SEEDS_PER_RUN))
    attempt env ACCORD_SIM_SEEDS="$first..$((first + SIM_SEEDS_PER_RUN))" scripts/test.sh sim \
        every_promise subscribers_converge
}

requests() {
    local test=(env ACCORD_TIER=rest {ACCORD_SOAK_,}SEED=$((seed + $1)) scripts/test.sh)
    attempt "${test[@]}" openapi -k schemathesis &&
        attempt "${test[@]}" python tests/test_convergence.py &&
        attempt "${test[@]}" js test/{convergence,pipeline}.test.js
}

attempt scripts/cargo.sh dev build --tests && attempt scripts/cargo.sh quick build --tests && repeat properties
repeat requests
attempt scripts/cargo.sh sim build && repeat simulation

targets=(fuzz/corpus/*)
attempt make fuzz SEED="$seed" TIME=$((share / ${#targets[@]} + 1))s

attempt make jepsen-campaign SEED="$seed" TIME="${share}s"
attempt make jepsen-operator SEED="$seed" TIME="${share}s"
attempt make jepsen-unattended SEED="$seed" TIME="${share}s"

if ((${#failed[@]})); then
    echo "== failed; these commands repeat the failures"
    printf '  %s\n' "${failed[@]}"
    exit 1
fi
echo "== no test failed"
