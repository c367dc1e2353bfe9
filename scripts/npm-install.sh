#!/usr/bin/env bash
# Installs the npm packages of the folder $1, unless they already match its lock file.
set -euo pipefail
cd "$1"
if ! cmp -s package-lock.json node_modules/.installed; then
    npm ci --ignore-scripts --no-audit --no-fund
    cp package-lock.json node_modules/.installed
fi
