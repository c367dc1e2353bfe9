#!/usr/bin/env bash
# Lints the API description, both clients, the web page and the examples, and tests them against the binary $ACCORD.
# A suite is skipped if its tools are missing. In CI, a skipped suite is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

skip() {
    echo "test-clients: $1 not tested; install $2"
    [[ -z "${CI:-}" ]]
}

if python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
    scripts/phase.sh "API description" tests/openapi/check
    scripts/phase.sh "Python client" clients/python/check
    scripts/phase.sh installation tests/install/check
    tools="${ACCORD_CACHE:-$HOME/.cache/accord}/python-client/bin"
    "$tools/ruff" format --no-cache --config clients/python/pyproject.toml --check tests/upgrade
    "$tools/ruff" check --no-cache --config clients/python/pyproject.toml tests/upgrade
    MYPYPATH=clients/python/src "$tools/mypy" --cache-dir /dev/null --strict tests/upgrade/client.py
else
    skip "the API description and the Python client are" "Python 3.11 with venv"
fi
# import.meta.dirname requires Node.js 20.11.
if command -v chromium >/dev/null && node -e 'const [a, b] = process.versions.node.split("."); process.exit(+(a * 100 + +b < 2011))' 2>/dev/null; then
    scripts/phase.sh "JavaScript client" clients/js/check
    clients/js/node_modules/.bin/biome ci --error-on-warnings --config-path clients/js tests/upgrade/client.mjs
    scripts/phase.sh "web page" web/check
    if [[ -n "${tools:-}" ]]; then scripts/phase.sh "assistant example" examples/assistant/check; fi
    scripts/phase.sh "game and notes examples" examples/check
else
    skip "the JavaScript client, the web page and the examples are" "Chromium and Node.js 20.11"
fi
