#!/usr/bin/env bash
# test-upgrade.sh ACCORD_JEPSEN [OPTION...]: upgrades a cluster from an earlier commit, under load and
# with that commit's client libraries (docs/fault-tests.md). Options go to `accord-jepsen upgrade`.
#
#   ACCORD_OLD_COMMIT   the commit to upgrade from [84c9db9]
#   ACCORD_OLD_BIN      its binary [built once under $ACCORD_CACHE/upgrade]
#   ACCORD_BIN          the binary to upgrade to [accord in the directory of ACCORD_JEPSEN]
set -euo pipefail
jepsen="$(realpath "${1:?the path of accord-jepsen}")"
shift
old_bin="${ACCORD_OLD_BIN:+$(realpath -e "$ACCORD_OLD_BIN")}"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh

name="${ACCORD_OLD_COMMIT:-84c9db9}"
if ! commit="$(git rev-parse --quiet --verify "$name^{commit}")"; then
    echo "test-upgrade: this clone has no commit $name; in a shallow clone, run git fetch --unshallow" >&2
    exit 2
fi
old="$ACCORD_CACHE/upgrade/$commit"

# Each step ends by creating the path that it tests for, so an interrupted step is repeated.
if [[ ! -d "$old/source" ]]; then
    rm -rf "$old/unpacking"
    mkdir -p "$old/unpacking"
    git archive "$commit" | tar -x -C "$old/unpacking"
    mv "$old/unpacking" "$old/source"
fi

if [[ -z "$old_bin" ]]; then
    old_bin="$old/accord"
    if [[ ! -x "$old_bin" ]]; then
        echo "test-upgrade: building $name"
        # The old commit may need another RocksDB; its own scripts provide it.
        (
            cd "$old/source"
            unset ROCKSDB_LIB_DIR
            export CARGO_TARGET_DIR="$old/target"
            scripts/rocksdb.sh
            # shellcheck source=scripts/env.sh
            . scripts/env.sh
            cargo build --profile quick --no-default-features --locked --bin accord
        )
        mv "$old/target/quick/accord" "$old_bin"
        rm -rf "$old/target"
    fi
fi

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
