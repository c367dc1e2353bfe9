#!/usr/bin/env bash
# Checks that this machine can build Accord. Every make target that builds calls this script. It prints nothing
# and uses no network if nothing is missing.
#
# As root, or with passwordless sudo, the script installs missing packages with apt-get. It asks first if a terminal
# is attached. Otherwise, or if the user declines, it prints the command to run and fails.
#
# With ACCORD_NO_INSTALL=1 it only reports the missing packages.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh
# shellcheck source=scripts/apt.sh
. scripts/apt.sh

say() { echo "setup: $*"; }
stop() {
    echo "setup: $*" >&2
    exit 1
}

# ---- Rust ------------------------------------------------------------------

# Cargo.toml is the only place that states the minimum Rust version.
check_rust() {
    local needed found
    needed="$(sed -n 's/^rust-version *= *"\([0-9.]*\)".*/\1/p' Cargo.toml | head -n 1)"
    if ! command -v cargo >/dev/null; then
        stop "cargo is not on the PATH. Install Rust $needed or newer (https://rustup.rs) and try again."
    fi
    found="$(cargo --version | cut -d' ' -f2)"
    if ! at_least "${found%%-*}" "$needed"; then
        stop "Rust $needed or newer is needed, but cargo is version $found. With rustup: rustup update stable"
    fi
}

# at_least FOUND NEEDED: succeeds if the dotted version FOUND is NEEDED or newer.
at_least() {
    [[ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" == "$2" ]]
}

# ---- RocksDB's build dependencies ------------------------------------------

# RocksDB is written in C++20. The `cc` crate runs `c++` unless CXX is set, and rustc links with `cc`.
have_cxx() { command -v "${CXX:-c++}" >/dev/null && command -v "${CC:-cc}" >/dev/null; }

# bindgen parses RocksDB's C header with libclang, which it loads at run time. It needs the shared library and
# the compiler's own headers, such as stddef.h. The directories are those that clang-sys searches.
have_libclang() {
    local library folder
    for library in $(libclang_libraries); do
        folder="$(dirname "$library")"
        case "$folder" in
        /usr/lib/llvm-*) any_file "$folder"/clang/*/include/stddef.h && return 0 ;;
        *)
            any_file "$folder"/clang/*/include/stddef.h \
                /usr/lib/clang/*/include/stddef.h \
                /usr/lib64/clang/*/include/stddef.h \
                /usr/lib/llvm-"$(library_version "$library")"/lib/clang/*/include/stddef.h && return 0
            ;;
        esac
    done
    return 1
}

libclang_libraries() {
    local folder
    for folder in "${LIBCLANG_PATH:-}" /usr/lib/llvm-*/lib /usr/lib/*-linux-gnu* /usr/lib /usr/lib64 /usr/local/lib; do
        if [[ -n "$folder" && -d "$folder" ]]; then
            find "$folder" -maxdepth 1 \( -name 'libclang.so*' -o -name 'libclang-[0-9]*.so*' \) 2>/dev/null
        fi
    done
}

# libclang-14.so.1, libclang-14.so.14.0.6 -> 14; libclang.so.18 -> 18
library_version() { basename "$1" | sed 's/^libclang[^0-9]*\([0-9]*\).*/\1/'; }

any_file() {
    local file
    for file in "$@"; do
        [[ -e "$file" ]] && return 0
    done
    return 1
}

# Debian and Ubuntu offer several versions of libclang, with the version in the package name. Prints the packages
# of the release's default version, else those of the newest version, or nothing if apt lists none.
libclang_packages() {
    local version
    version="$(apt-cache show libclang-dev 2>/dev/null |
        sed -n 's/^Depends:.*libclang-\([0-9]*\)-dev.*/\1/p' | head -n 1)"
    if [[ -z "$version" ]]; then
        version="$(apt-cache pkgnames libclang-common- 2>/dev/null |
            sed -n 's/^libclang-common-\([0-9]*\)-dev$/\1/p' | sort -n | tail -n 1)"
    fi
    if [[ -n "$version" ]]; then
        echo "libclang1-$version libclang-common-$version-dev"
    fi
}

# Succeeds if rocksdb/prebuilt.sh has no tool to download RocksDB with. The build then compiles RocksDB instead.
# Debian ships part of Python's venv module in a separate package.
lacks_fetcher() {
    [[ ! -s "$ROCKSDB_LIB_DIR/librocksdb.a" && "${ACCORD_ROCKSDB:-}" != source && "$(uname -sm)" == "Linux x86_64" ]] &&
        ! command -v micromamba >/dev/null && ! python3 -c 'import ensurepip, venv' 2>/dev/null
}

# ---- installing ------------------------------------------------------------

missing_reasons() {
    if ! have_cxx; then
        echo "  a C++ compiler (g++): RocksDB, the storage engine, is written in C++"
    fi
    if ! command -v make >/dev/null; then
        echo "  make: it runs this project's commands, and builds jemalloc"
    fi
    if ! have_libclang; then
        echo "  libclang and its headers: they generate the Rust bindings from RocksDB's C header"
    fi
}

missing_packages() {
    local packages=() clang=()
    if ! have_cxx; then
        packages+=(g++)
    fi
    if ! command -v make >/dev/null; then
        packages+=(make)
    fi
    if ! have_libclang; then
        # libclang-dev includes both packages and much more, so it is only the fallback.
        read -r -a clang <<<"$(libclang_packages)"
        packages+=("${clang[@]:-libclang-dev}")
    fi
    if lacks_fetcher; then
        packages+=(python3-venv)
    fi
    echo "${packages[*]}"
}

install_packages() { # PREFIX
    local packages
    # A new machine's package lists are empty. After the update, two of its dependencies may replace libclang-dev.
    say "apt-get update"
    apt "$1" update -qq
    packages="$(missing_packages)"
    say "apt-get install $packages"
    # shellcheck disable=SC2086 # one word per package
    apt "$1" install -qq -y --no-install-recommends $packages >/dev/null
}

install_missing() {
    local prefix
    say "the build needs tools that are not installed:"
    missing_reasons
    if ! command -v apt-get >/dev/null; then
        stop "apt-get was not found. Install them with your system's package manager (on Fedora: dnf install gcc-c++ make clang-devel). Set LIBCLANG_PATH if libclang is in a non-standard directory."
    fi
    if ! prefix="$(privilege)"; then
        stop "run this, then try again:  $(install_command "$(missing_packages)")"
    fi
    if ! confirm_install "$(missing_packages)"; then
        stop "nothing was installed. Run this, then try again:  $(install_command "$(missing_packages)")"
    fi
    install_packages "$prefix"
    if [[ -n "$(missing_reasons)" ]]; then
        say "still missing after the installation:"
        missing_reasons
        exit 1
    fi
    say "done"
}

check_rust
if [[ -n "$(missing_reasons)" ]]; then
    install_missing
elif lacks_fetcher && command -v apt-get >/dev/null && prefix="$(privilege)"; then
    if ! confirm_install "$(missing_packages)"; then
        say "nothing was installed, so RocksDB must be compiled (10 to 40 minutes). To download it instead, run this and start again:  $(install_command "$(missing_packages)")"
    elif ! install_packages "$prefix"; then
        say "python3-venv could not be installed, so RocksDB must be compiled"
    fi
fi
