#!/usr/bin/env bash
# venv.sh NAME REQUIREMENTS: prints the path of a cached Python environment that has exactly these requirements.
# The environment is created if needed. Suites that run at the same time can share one.
set -euo pipefail
requirements="$(realpath -e "$2")"
# shellcheck source=scripts/env.sh
. "$(dirname "$0")/env.sh"

venv="$ACCORD_CACHE/$1"
mkdir -p "$ACCORD_CACHE"
exec 9>"$venv.lock"
flock 9
if ! cmp -s "$requirements" "$venv/installed.txt" || [[ ! -x "$venv/bin/python" ]]; then
    python3 -m venv --clear "$venv" >&2
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$requirements" >&2
    cp "$requirements" "$venv/installed.txt"
fi
echo "$venv"
