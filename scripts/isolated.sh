#!/usr/bin/env bash
# isolated.sh COMMAND...: runs a test in a network namespace of its own, which has only a loopback interface.
# Other users than root can create no interfaces, so their tests need no namespace.
set -euo pipefail

if ((EUID == 0)) && command -v ip >/dev/null && unshare --net true 2>/dev/null; then
    exec unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
fi
exec "$@"
