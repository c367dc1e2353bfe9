#!/usr/bin/env bash
# The build environment. The Makefile and the other scripts source this file. Run directly (`make env`), it prints
# export commands for developers who call cargo themselves.
#
#   $CARGO_TARGET_DIR   cargo's build directory, separate for each checkout
#   $ACCORD_CACHE       the cache that all checkouts share: RocksDB and test tools
#   $ROCKSDB_LIB_DIR    the directory of the RocksDB archive that every profile links
# A variable that is already set keeps its value.

ACCORD_ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
: "${ACCORD_CACHE:=${XDG_CACHE_HOME:-$HOME/.cache}/accord}"
: "${CARGO_TARGET_DIR:=$ACCORD_ROOT/target}"

accord_rocksdb_version() {
    awk '$0 == "name = \"librocksdb-sys\"" { found = 1; next }
         found { gsub(/"/, "", $3); print $3; exit }' "$ACCORD_ROOT/Cargo.lock"
}

# Cargo does not detect a changed archive, so the directory name includes everything that determines the content:
# the RocksDB version in Cargo.lock, the compression library and the platform. For a prebuilt archive it also
# includes a hash of the files that assemble it.
ACCORD_ROCKSDB_SOURCE="$ACCORD_CACHE/rocksdb/$(accord_rocksdb_version)-lz4-$(uname -s)-$(uname -m)"
ACCORD_ROCKSDB_PREBUILT="$ACCORD_ROCKSDB_SOURCE-prebuilt-$(
    cat "$ACCORD_ROOT"/scripts/rocksdb/{prebuilt.sh,snappy-shim.cc} | sha256sum | cut -c 1-8
)"

# A shell that evaluated `make env` before the first build may point to a cache directory that stays empty,
# because the archive was then downloaded instead of compiled. Such a value is replaced.
if [[ -z "${ROCKSDB_LIB_DIR:-}" ]] ||
    [[ "$ROCKSDB_LIB_DIR" == "$ACCORD_CACHE"/rocksdb/* && ! -s "$ROCKSDB_LIB_DIR/librocksdb.a" ]]; then
    ROCKSDB_LIB_DIR="$ACCORD_ROCKSDB_SOURCE"
    if [[ "${ACCORD_ROCKSDB:-}" != source && -s "$ACCORD_ROCKSDB_PREBUILT/librocksdb.a" ]]; then
        ROCKSDB_LIB_DIR="$ACCORD_ROCKSDB_PREBUILT"
    fi
fi
ROCKSDB_STATIC=1

export ACCORD_CACHE CARGO_TARGET_DIR ROCKSDB_LIB_DIR ROCKSDB_STATIC

if [[ "${BASH_SOURCE[0]}" == "$0" ]]; then
    for name in ACCORD_CACHE CARGO_TARGET_DIR ROCKSDB_LIB_DIR ROCKSDB_STATIC; do
        printf 'export %s=%q\n' "$name" "${!name}"
    done
fi
