#!/usr/bin/env bash
# Helpers for the scripts that install system packages. Source this file.

# Prints the command prefix that runs apt-get as root without a password.
# Fails if there is none, or if ACCORD_NO_INSTALL is set.
privilege() {
    if [[ -n "${ACCORD_NO_INSTALL:-}" ]]; then
        return 1
    elif [[ "$(id -u)" == 0 ]]; then
        echo "env"
    elif command -v sudo >/dev/null && sudo -n true 2>/dev/null; then
        echo "sudo -n env"
    else
        return 1
    fi
}

# confirm QUESTION: asks the user and succeeds on "y" or "yes". Succeeds without asking if standard input is not a
# terminal, as in CI.
confirm() {
    local reply
    [[ -t 0 ]] || return 0
    # The user must see the question even if the output is redirected.
    printf '%s [y/N] ' "$1" 2>/dev/null >/dev/tty || printf '%s [y/N] ' "$1" >&2
    read -r reply && [[ "$reply" == [yY] || "$reply" == [yY][eE][sS] ]]
}

confirm_install() { confirm "Install these system packages with apt-get, as root: $*?"; }

# Prints the command with which the user can install these packages.
install_command() { echo "sudo apt-get update && sudo apt-get install --no-install-recommends $*"; }

apt() { # apt PREFIX ARGUMENT...
    local prefix="$1"
    shift
    # shellcheck disable=SC2086 # the prefix is one or more words
    $prefix DEBIAN_FRONTEND=noninteractive apt-get "$@" </dev/null
}
