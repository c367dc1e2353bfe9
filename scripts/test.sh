#!/usr/bin/env bash
# test.sh [SUITE [ARGUMENT...]]: runs the tier $ACCORD_TIER, which is `first` (`make test`) or `rest`. With a suite, it
# runs that suite's tests of both tiers with these arguments, and the tier selects only the build.
#
# Independent suites run at the same time, and a failed suite stops no other. The output ends with the skipped tests,
# the failed tests, and the command that repeats each failure. The logs stay in $CARGO_TARGET_DIR/test-logs or
# test-all-logs. The next run adds -failed to the name of that folder if the run has failed.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=scripts/env.sh
. scripts/env.sh

readonly SUITES=(rust sim tiers answers openapi python install tools js web assistant mirror examples)
case "${ACCORD_TIER:=first}" in
first) build=dev folder=debug target="test" ;;
rest) build=quick folder=quick target=test-all ;;
*) echo "test: ACCORD_TIER must be first or rest" >&2 && exit 2 ;;
esac
export ACCORD_TIER
named="${1:-}"
# Without a browser, only the first tier of the JavaScript client can run.
if [[ -n "$named" ]] && { [[ "$named $ACCORD_TIER" != "js first" ]] || command -v chromium >/dev/null; }; then
    unset ACCORD_TIER
fi

logs="$CARGO_TARGET_DIR/$target-logs"
export ACCORD="$CARGO_TARGET_DIR/$folder/accord" ACCORD_SKIPPED="$logs/skipped" ACCORD_TEST_LOGS="$logs"
# The Rust tests record sample responses here, and the suite `answers` validates them.
answers="$CARGO_TARGET_DIR/answers"
PATH="$PATH:$ACCORD_CACHE/tools/nginx/usr/sbin:$ACCORD_CACHE/tools/seaweedfs/bin"
# Tests of real clusters mostly wait, so more of them run than there are cores.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$(($(nproc) + 2))}"
# The logs hold the time of each test, for `make times`. The terminal does not show those lines.
export PYTEST_ADDOPTS="--durations=0 --durations-min=0 ${PYTEST_ADDOPTS:-}"
readonly HIDE_TIMES='/^ *PASS \[|^[0-9.]+s (setup|call|teardown) |= slowest durations =/d'

has_python() { python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; }
# import.meta.dirname requires Node.js 20.11.
has_node() {
    node -e 'const [a, b] = process.versions.node.split("."); process.exit(+(a * 100 + +b < 2011))' 2>/dev/null
}

# Prints the tools that a suite needs and this machine lacks.
missing() {
    case "$1" in answers | openapi | python | install | tools | assistant | mirror) has_python || echo "Python 3.11 with venv" ;; esac
    case "$1" in js | web | tools | assistant | examples)
        has_node || echo "Node.js 20.11"
        [[ "${ACCORD_TIER:-}" == first ]] || command -v chromium >/dev/null || echo Chromium
        ;;
    esac
}

# command_of SUITE ARGUMENT...: replaces this shell with the suite.
command_of() {
    local run=(exec scripts/phase.sh "$1")
    case "$1" in
    build) "${run[@]}" scripts/cargo.sh "$build" build --timings --bin accord "${@:2}" ;;
    rust) ACCORD_ANSWERS="$answers" "${run[@]}" scripts/cargo.sh "$build" nextest run "${@:2}" ;;
    # A process runs one simulation at a time, and nextest gives each test its own.
    sim) "${run[@]}" scripts/cargo.sh sim nextest run --timings --profile sim --test-threads "$(nproc)" "${@:2}" ;;
    tiers) "${run[@]}" scripts/test-tiers.sh ;;
    answers) ACCORD_ANSWERS="$answers" "${run[@]}" tests/openapi/check "${2:-test_answers.py}" "${@:3}" ;;
    openapi) "${run[@]}" tests/openapi/check --ignore test_answers.py "${@:2}" ;;
    python) "${run[@]}" clients/python/check "${@:2}" ;;
    install) "${run[@]}" tests/install/check "${@:2}" ;;
    tools) "${run[@]}" tests/tools/check "${@:2}" ;;
    js) "${run[@]}" clients/js/check "${@:2}" ;;
    web) "${run[@]}" web/check "${@:2}" ;;
    assistant) "${run[@]}" examples/assistant/check "${@:2}" ;;
    mirror) "${run[@]}" examples/mirror/check "${@:2}" ;;
    examples) "${run[@]}" examples/check "${@:2}" ;;
    esac
}

# suite NAME ARGUMENT...: runs a suite, and records whether it has failed. A skipped suite fails in CI, or if the
# command line names it.
suite() {
    local name="$1" lacks label='/^== /!s/^/'"$1"' | /'
    lacks="$(missing "$name" | paste -sd ,)"
    if [[ -n "$lacks" ]]; then
        echo "the suite $name: it needs $lacks" | tee "$logs/$name.log" >>"$ACCORD_SKIPPED"
        [[ -z "${CI:-}$named" ]] || fail "$name"
        return
    fi
    [[ "$name" != rust && "$name" != build ]] || label=""
    : >"$logs/$name.log"
    # A pipe would stay open if a test left a process behind.
    command_of "$@" >>"$logs/$name.log" 2>&1 &
    local pid=$!
    tail --lines=+1 --follow --sleep-interval=0.3 --pid="$pid" "$logs/$name.log" | sed -uE "$HIDE_TIMES; $label"
    wait "$pid" || fail "$name"
}

fail() {
    echo "$1" >>"$logs/failed"
    return 1
}

in_turn() {
    local name status=0
    for name in "$@"; do suite "$name" || status=1; done
    return "$status"
}

first_tier() {
    local clients status=0
    suite build --tests || return
    in_turn python js &
    clients=$!
    suite rust --profile first || status=1
    wait "$clients" || status=1
    echo "== left to make test-all: the long cluster and fault tests, planted bugs, S3, the model checkers, the"
    echo "   simulation, the browser, the examples, OpenAPI, the installation, and the lints of Python and JavaScript"
    return "$status"
}

other_tier() {
    local pids pid status=0
    suite sim &
    pids=($!)
    if suite build --tests; then
        in_turn js web assistant mirror examples openapi python install tools &
        pids+=($!)
        suite rust --profile first --ignore-default-filter -E 'not default()' || status=1
        in_turn answers tiers || status=1
    else
        status=1
    fi
    for pid in "${pids[@]}"; do wait "$pid" || status=1; done
    return "$status"
}

if (($#)) && [[ " ${SUITES[*]} " != *" $1 "* ]]; then
    echo "test: there is no suite $1; choose one of: ${SUITES[*]}" >&2
    exit 2
fi
# The command that repeats a rare failure must not delete its evidence.
if [[ -s "$logs/failed" ]]; then rm -rf "$logs-failed" && mv "$logs" "$logs-failed" || exit; fi
rm -rf "$logs" && mkdir -p "$logs" || exit
# Samples of an earlier build must not be validated again.
if [[ "$target $*" == "test " || "$*" == rust ]]; then rm -rf "$answers" || exit; fi
# A shell's background jobs ignore Ctrl-C.
trap 'trap - INT; kill -TERM 0' INT
case "${1:-$ACCORD_TIER}" in
first) first_tier ;;
rest) other_tier ;;
rust | sim | tiers | answers) suite "$@" ;;
*) suite build && suite "$@" ;;
esac
# The status decides, because a full disk or another run can leave the list of failures empty.
exec scripts/test-report.sh "$logs" $? "$target"
