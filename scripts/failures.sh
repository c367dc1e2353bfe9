#!/usr/bin/env bash
# failures.sh CHECK_LOG TEST_LOG: prints the last lines of each job of .ci/run that has failed. The jobs run at the
# same time, so a failure can be far from the end of their common output.
set -euo pipefail

readonly LINES_MAX=80

# repeat JOB LOG FAILURE GREP_ARGUMENT...: if a line matches FAILURE, prints the last lines that grep selects.
repeat() {
    local job="$1" log="$2" failure="$3"
    shift 3
    grep -aEq "$failure" "$log" || return 0
    echo "== last output of $job"
    grep -aE "$@" "$log" | grep -aEv '^(sim \| )?$' | tail -n "$LINES_MAX" || true
}

repeat "the lints" "$1" '== .* make check: failed' .
repeat "the simulation" "$2" '== .* simulation: failed' '^sim \| '
repeat "the cluster tests" "$2" 'test-clusters\] Error' -v '^(sim \||==) '
