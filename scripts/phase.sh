#!/usr/bin/env bash
# phase.sh NAME COMMAND...: runs COMMAND, prints its start time and duration, and exits with its status.
# `grep '^== '` extracts these lines from a log.
set -uo pipefail

name="$1"
shift
report() { echo "== $(date -u +%H:%M:%S) $name: $*"; }

report started
SECONDS=0
if "$@"; then
    report "passed in $SECONDS s"
else
    status=$?
    report "failed after $SECONDS s"
    exit "$status"
fi
