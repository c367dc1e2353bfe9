#!/usr/bin/env bash
# Installs the tools that only tests need: Chromium, iproute2 and jq as system packages, and cargo-nextest, nginx,
# SeaweedFS, Docker Compose and promtool under $ACCORD_CACHE. Asks before it acts as root, if a terminal is attached.
# Tests that need a missing tool report that they are skipped.
#
# `test-tools.sh runner` installs only cargo-nextest, which needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh
# shellcheck source=scripts/apt.sh
. scripts/apt.sh
# shellcheck source=scripts/conda.sh
. scripts/conda.sh

say() { echo "test-tools: $*"; }
have() { command -v "$1" >/dev/null; }

tools="$ACCORD_CACHE/tools"
lacks_nginx() { ! have nginx && [[ ! -x "$tools/nginx/usr/sbin/nginx" ]]; }
lacks_promtool() { ! have promtool && [[ ! -x "$tools/prometheus/usr/bin/promtool" ]]; }
lacks_browser() { ! have chromium && ! have google-chrome; }
# The browser tests need far less CPU time with this build of Chromium. Not every distribution has it.
readonly SHELL_PACKAGE=chromium-headless-shell
lacks_shell() { ! have "$SHELL_PACKAGE" && apt-cache show "$SHELL_PACKAGE" >/dev/null 2>&1; }
# Only root runs the tests in network namespaces.
lacks_ip() { [[ "$(id -u)" == 0 ]] && ! have ip; }
lacks_jq() { [[ "$(id -u)" == 0 ]] && ! have jq; }

# from_conda NAME PROGRAM PACKAGE: installs a package's self-contained program as tools/NAME/bin/PROGRAM.
from_conda() {
    local target="$tools/$1"
    [[ ! -x "$target/bin/$2" ]] || return 0
    if [[ "$(uname -sm)" != "Linux x86_64" ]] || ! conda_tool >/dev/null; then
        say "$2 is not installed. Downloading it needs x86-64 Linux, and micromamba or python3 with venv."
        return
    fi
    say "installing $2 in $target"
    rm -rf "$target"
    mkdir -p "$target/bin" "$target/work"
    if conda_fetch "$target/work" "$3" >"$target/log" 2>&1; then
        find "$target/work" -type f -path "*/$1-[0-9]*/bin/$2" -exec mv {} "$target/bin" \;
    fi
    rm -rf "$target/work"
    [[ -x "$target/bin/$2" ]] || say "$2 could not be downloaded (see $target/log)"
}

# cargo-nextest runs the Rust tests. Where the download fails or does not run, it is compiled.
nextest="$tools/cargo-nextest/bin/cargo-nextest"
from_conda cargo-nextest cargo-nextest \
    "a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1 linux-64/cargo-nextest-0.9.132-hb17b654_0.conda"
if ! "$nextest" --version >/dev/null 2>&1; then
    say "compiling cargo-nextest"
    env -u CARGO_TARGET_DIR cargo install --locked --force --root "$tools/cargo-nextest" cargo-nextest@0.9.132
fi

[[ "${1:-}" != runner ]] || exit 0

packages=()
if lacks_browser; then packages+=(chromium); fi
if lacks_shell; then packages+=("$SHELL_PACKAGE"); fi
if lacks_ip; then packages+=(iproute2); fi
if lacks_jq; then packages+=(jq); fi

# SeaweedFS is the S3 server for the backup tests. Docker Compose reads deploy/compose.yaml.
have weed || from_conda seaweedfs weed \
    "9267bfd6eaa3b3c0fd8278f28cca98b8f63c8593b1ab02b309aad26043445288 linux-64/seaweedfs-4.18-hfc2019e_0.conda"
from_conda docker-compose docker-compose \
    "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0 linux-64/docker-compose-5.5.1-hfc2019e_0.conda"

if ! have apt-get || { ! lacks_nginx && ! lacks_promtool && ((${#packages[@]} == 0)); }; then
    exit 0
fi

confirm_changes() {
    if ((${#packages[@]})); then
        confirm_install "${packages[@]}"
    else
        confirm "Run apt-get update as root, to download nginx and promtool to $tools?"
    fi
}

if prefix="$(privilege)" && ! confirm_changes; then
    say "no system package was installed. Set ACCORD_NO_INSTALL=1 to skip this question."
    prefix=""
fi
if [[ -n "$prefix" ]]; then
    # A new machine's package lists are empty.
    apt "$prefix" update -qq || true
    # On a terminal, the next run asks about it.
    if [[ ! -t 0 ]] && lacks_shell; then packages+=("$SHELL_PACKAGE"); fi
fi

# Only unpacks a Debian package, because installing it would start a server.
unpack() {
    rm -rf "${tools:?}/$1"
    mkdir -p "$tools/$1"
    if ! (cd "$tools/$1" && apt-get download -qq "$1" && dpkg-deb -x "$1"_*.deb .) >/dev/null 2>&1; then
        say "$1 could not be downloaded, so its tests are skipped. Run this, then try again:  sudo apt-get update"
    fi
}

if lacks_nginx; then unpack nginx; fi
if lacks_promtool; then unpack prometheus; fi
if [[ -n "$prefix" ]] && ((${#packages[@]})); then
    say "apt-get install ${packages[*]}"
    apt "$prefix" install -qq -y --no-install-recommends "${packages[@]}" >/dev/null || true
fi
if lacks_browser; then
    say "Chromium is not installed, so the browser tests are skipped. To install it:  $(install_command chromium)"
fi
