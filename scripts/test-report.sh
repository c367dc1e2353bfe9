#!/usr/bin/env bash
# test-report.sh LOGS STATUS [TARGET]: prints the skipped and the failed tests of `make TARGET`. Fails unless STATUS is 0.
set -euo pipefail
logs="$1" status="$2" target="${3:-test}"

# CI keeps only its output, in which a failure can be far from the end.
readonly LINES_MAX=80

# Prints the arguments that select each failed test in a suite's log, as cargo-nextest, pytest and node --test
# report them. For node --test, the argument is a file, and the names of its failed tests follow as comments.
failed_tests() {
    sed -nE -e 's/^ *(FAIL|TIMEOUT|SIG[A-Z]+) \[[^]]*\]( \([^)]*\))? [^ ]+ ([^ ]+)$/-- --exact \3/p' \
        -e 's/^(FAILED|ERROR) ([^ []+\.py[^ []*).*/\2/p' \
        -e '/^test at (file:\/\/)?([^ ]+\.js):[0-9]+:[0-9]+$/ { s//\2/p; n; s/ \([0-9.]+ms\)$//; s/^✖ /# /p; }' \
        "$1" | awk '/^# / || !seen[$0]++'
}

failed=()
[[ ! -s "$logs/failed" ]] || mapfile -t failed <"$logs/failed"
for suite in "${failed[@]}"; do
    echo "== last output of $suite ($logs/$suite.log)"
    tail -n "$LINES_MAX" "$logs/$suite.log"
done

if [[ -s "$logs/skipped" ]]; then
    echo "== skipped on this machine"
    sort -u "$logs/skipped" | sed 's/^/  /'
fi

if ((status == 0)); then
    echo "== no test failed"
    exit 0
fi
if ((${#failed[@]} == 0)); then
    echo "== failed, but $logs/failed does not name the suite; see the output above"
    exit 1
fi
echo "== the logs are in $logs; the next run moves them to $logs-failed"
echo "== failed; these commands repeat the failures"
for suite in "${failed[@]}"; do
    mapfile -t tests < <(failed_tests "$logs/$suite.log")
    if [[ "$suite" == build ]]; then
        echo "  make $target"
    elif ((${#tests[@]} == 0)); then
        echo "  make $target SUITE=$suite"
    else
        for line in "${tests[@]}"; do
            case "$line" in
            "# "*) echo "    $line" ;;
            *) echo "  make $target SUITE=$suite ARGS='$line'" ;;
            esac
        done
    fi
done
exit 1
