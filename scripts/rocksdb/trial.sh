#!/usr/bin/env bash
# trial.sh FOLDER: links a small program with FOLDER/librocksdb.a, as cargo will link the
# product, and runs it. On failure, prints the reason.
set -euo pipefail

trial="$1/trial"
mkdir "$trial"
trap 'rm -rf "$trial"' EXIT
cp "$(dirname "$0")/trial.c" "$trial"

# A separate crate provides LZ4. Empty functions replace it here.
nm -u "$1/librocksdb.a" 2>/dev/null | sed -n 's/.* \(LZ4_.*\)/void \1(void) {}/p' | sort -u >"$trial/lz4.c"
if [[ ! -s "$trial/lz4.c" ]]; then
    echo "the archive was built without LZ4 (see the features of rocksdb in Cargo.toml)"
    exit 1
fi
if ! "${CC:-cc}" -o "$trial/program" "$trial"/*.c -L "$1" -lrocksdb -lstdc++ -lm -lpthread -ldl 2>>"$1.log" ||
    ! "$trial/program" "$trial/database" 2>>"$1.log"; then
    echo "the archive does not work on this system (see $1.log)"
    exit 1
fi
