# shellcheck shell=bash
# Sets up the shell of a machine in machines.py, with substitutes for sudo and systemctl.

set -E -o pipefail
failed=0
trap 'failed=$?; echo "exit code $failed: $BASH_COMMAND" >&2' ERR
# The shell leads its own process group, which includes its services.
trap 'kill -KILL -- -$$' EXIT

as_accord=(setpriv --reuid accord --regid accord --clear-groups)

sudo() {
    if [[ "$1 $2" == "-u accord" ]]; then "${as_accord[@]}" "${@:3}"; else "$@"; fi
}

systemctl() {
    case "$*" in
    "enable --now --no-block accord" | "start --no-block accord")
        exec_unit accord </dev/null &>>/var/log/accord.log &
        node_pid=$!
        ;;
    "stop accord")
        [[ -n "$node_pid" ]] || return 0
        kill "$node_pid"
        wait "$node_pid" || true
        node_pid=
        ;;
    "restart accord")
        systemctl stop accord
        systemctl start --no-block accord
        until curl -sf --cacert /etc/accord/ca.pem https://localhost:8081/readyz; do
            kill -0 "$node_pid" || return
            sleep 0.2
        done
        ;;
    "enable --now accord-backup.timer") (exec_unit accord-backup) ;;
    *) return 64 ;;
    esac
}

# Replaces this process with the command of a packaged unit.
exec_unit() {
    local unit="/var/opt/systemd/$1.service" words
    read -ra words < <({
        sed -n 's/^Environment=//p' "$unit"
        cat /etc/accord/node.env
        sed -n 's|^ExecStart=/usr|/var/opt|p' "$unit"
    } | xargs)
    exec "${as_accord[@]}" env --chdir=/ "STATE_DIRECTORY=/var/lib/$1" "${words[@]}"
}
