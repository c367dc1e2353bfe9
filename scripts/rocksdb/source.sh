#!/usr/bin/env bash
# source.sh FOLDER: compiles RocksDB with cargo and leaves librocksdb.a in FOLDER.
set -euo pipefail
cd "$(dirname "$0")/../.."

messages="$1/messages"
# Our Cargo.lock and manifests select the source and its features. ROCKSDB_COMPILE overrides any configured
# ROCKSDB_LIB_DIR; otherwise cargo would link the archive that does not exist yet.
env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC ROCKSDB_COMPILE=1 \
    cargo build --release --locked --package librocksdb-sys \
    --message-format=json-render-diagnostics >"$messages"

# Read the output directory of librocksdb-sys from cargo's messages. A cached build reports it too.
out_dir="$(sed -n '/"reason":"build-script-executed"/{/librocksdb-sys/s/.*"out_dir":"\([^"]*\)".*/\1/p}' "$messages" | tail -n 1)"
cp "$out_dir/librocksdb.a" "$1"
rm "$messages"
