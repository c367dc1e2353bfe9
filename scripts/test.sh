#!/usr/bin/env bash
# test.sh [SUITE [ARGUMENT...]]: runs all test suites, or one with these arguments. `make test` calls this script.
#
# Independent suites run at the same time, and a failed suite stops no other. The output ends with the skipped tests,
# the failed tests, and the command that repeats each failure. The logs stay in $CARGO_TARGET_DIR/test-logs.
# The next run moves those of a failed run to test-logs-failed, and deletes the ones that were there.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=scripts/env.sh
. scripts/env.sh

readonly SUITES=(rust sim answers openapi python install tools js web assistant mirror examples)
# The single build of all tests except the simulation. Another selection of packages or features would compile
# everything again. Planted bugs are inactive unless ACCORD_PLANTED is set; `make check` covers the build without them.
readonly BUILD=(--workspace --features accord/planted-bugs ${CI:+--locked})

logs="$CARGO_TARGET_DIR/test-logs"
export ACCORD="$CARGO_TARGET_DIR/debug/accord" ACCORD_SKIPPED="$logs/skipped" ACCORD_TEST_LOGS="$logs"
# The Rust tests record sample responses here, and the suite `answers` validates them.
answers="$CARGO_TARGET_DIR/answers"
PATH="$ACCORD_CACHE/tools/cargo-nextest/bin:$PATH:$ACCORD_CACHE/tools/nginx/usr/sbin:$ACCORD_CACHE/tools/seaweedfs/bin"
# Tests of real clusters mostly wait, so more of them run than there are cores.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$(($(nproc) + 2))}"
export RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc-wrapper.sh"
# Make's job limit must not apply to cargo.
unset MAKEFLAGS

has_python() { python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; }
# import.meta.dirname requires Node.js 20.11.
has_browser() {
    command -v chromium >/dev/null &&
        node -e 'const [a, b] = process.versions.node.split("."); process.exit(+(a * 100 + +b < 2011))' 2>/dev/null
}

# Prints the tools that a suite needs and this machine lacks.
missing() {
    case "$1" in answers | openapi | python | install | tools | assistant | mirror) has_python || echo "Python 3.11 with venv" ;; esac
    case "$1" in js | web | tools | assistant | examples) has_browser || echo "Chromium and Node.js 20.11" ;; esac
}

# command_of SUITE ARGUMENT...: replaces this shell with the suite.
command_of() {
    local run=(exec scripts/phase.sh "$1")
    case "$1" in
    build) "${run[@]}" cargo test "${BUILD[@]}" --no-run ;;
    rust) ACCORD_ANSWERS="$answers" "${run[@]}" cargo nextest run "${BUILD[@]}" "${@:2}" ;;
    # A process runs one simulation at a time, and nextest gives each test its own. The build is that of `make sim`.
    sim)
        unset RUSTC_WORKSPACE_WRAPPER
        RUSTFLAGS="${RUSTFLAGS:-} --cfg tokio_unstable" CARGO_TARGET_DIR="$CARGO_TARGET_DIR/sim" "${run[@]}" \
            cargo nextest run --profile sim --test-threads "$(nproc)" ${CI:+--locked} \
            --package accord-raft --features sim --test sim "${@:2}"
        ;;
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

# suite NAME ARGUMENT...: runs a suite, and records whether it has failed. In CI, a skipped suite fails.
suite() {
    local name="$1" lacks label='/^== /!s/^/'"$1"' | /'
    lacks="$(missing "$name" | paste -sd ,)"
    if [[ -n "$lacks" ]]; then
        echo "the suite $name: it needs $lacks" | tee "$logs/$name.log" >>"$ACCORD_SKIPPED"
        [[ -z "${CI:-}" ]] || fail "$name"
        return
    fi
    [[ "$name" != rust && "$name" != build ]] || label=""
    : >"$logs/$name.log"
    # A pipe would stay open if a test left a process behind.
    command_of "$@" >>"$logs/$name.log" 2>&1 &
    local pid=$!
    tail --lines=+1 --follow --sleep-interval=0.3 --pid="$pid" "$logs/$name.log" | sed -u "$label"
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

all_suites() {
    local pids pid status=0
    suite sim &
    pids=($!)
    if suite build; then
        in_turn rust answers &
        pids+=($!)
        in_turn js web assistant mirror examples openapi python install tools &
        pids+=($!)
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
if (($# == 0)) || [[ "$*" == rust ]]; then rm -rf "$answers" || exit; fi
# A shell's background jobs ignore Ctrl-C.
trap 'trap - INT; kill -TERM 0' INT
case "${1:-all}" in
all) all_suites ;;
rust | sim | answers) suite "$@" ;;
*) suite build && suite "$@" ;;
esac
# The status decides, because a full disk or another run can leave the list of failures empty.
exec scripts/test-report.sh "$logs" $?
