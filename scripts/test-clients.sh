#!/usr/bin/env bash
# Lints and tests what is not Rust against the program $ACCORD: the API's description, both clients, the page.
# A part whose tools this machine lacks is skipped; in CI that is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

skip() {
    echo "test-clients: $1 not tested: that needs $2"
    [[ -z "${CI:-}" ]]
}

if python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
    tests/openapi/check
    clients/python/check
    tools="${ACCORD_CACHE:-$HOME/.cache/accord}/python-client/bin"
    "$tools/ruff" format --no-cache --config clients/python/pyproject.toml --check tests/upgrade
    "$tools/ruff" check --no-cache --config clients/python/pyproject.toml tests/upgrade
    MYPYPATH=clients/python/src "$tools/mypy" --cache-dir /dev/null --strict tests/upgrade/client.py
else
    skip "the API's description and the Python client are" "Python 3.11 with venv"
fi
# import.meta.dirname came with Node.js 20.11.
if command -v chromium >/dev/null && node -e 'const [a, b] = process.versions.node.split("."); process.exit(+(a * 100 + +b < 2011))' 2>/dev/null; then
    clients/js/check
    clients/js/node_modules/.bin/biome ci --error-on-warnings --config-path clients/js tests/upgrade/client.mjs
    web/check
else
    skip "the JavaScript client and the page are" "Chromium and Node.js 20.11"
fi
