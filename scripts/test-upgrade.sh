#!/usr/bin/env bash
# test-upgrade.sh ACCORD_JEPSEN [OPTION...]: upgrades a cluster from an earlier commit, under load and
# with that commit's client libraries (jepsen-tests/README.md). Options go to `accord-jepsen upgrade`.
#
#   ACCORD_OLD_COMMIT   the commit to upgrade from [84c9db9]
#   ACCORD_OLD_BIN      its binary [built once by old-build.sh]
#   ACCORD_BIN          the binary to upgrade to [accord in the directory of ACCORD_JEPSEN]
set -euo pipefail
jepsen="$(realpath "${1:?the path of accord-jepsen}")"
shift
old_bin="${ACCORD_OLD_BIN:+$(realpath -e "$ACCORD_OLD_BIN")}"
cd "$(dirname "$0")/.."

old="$(scripts/old-build.sh "${ACCORD_OLD_COMMIT:-84c9db9}" ${old_bin:+source})"
: "${old_bin:=$old/release/accord}"

if [[ ! -e "$old/venv/installed" ]]; then
    python3 -m venv --clear "$old/venv"
    "$old/venv/bin/pip" install --quiet --disable-pip-version-check "$old/source/clients/python"
    touch "$old/venv/installed"
fi

# Node.js 20 has WebSocket only with this flag.
node=(node)
node -e 'process.exit(+!globalThis.WebSocket)' || node+=(--experimental-websocket --no-warnings)

export OLD="$old"
exec "$jepsen" upgrade --old "$old_bin" \
    --client "${node[*]} tests/upgrade/client.mjs \"\$OLD/source/clients/js/accord.js\"" \
    --client "\"\$OLD/venv/bin/python\" tests/upgrade/client.py" \
    "$@"
