#!/usr/bin/env bash
# old-build.sh COMMIT [source]: unpacks and builds an earlier commit once, and prints the folder that holds the result.
# The folder has the commit's files in source/, and its release build in release/accord. With `source`, nothing is
# built.
set -euo pipefail
name="${1:?a commit}"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh

if ! commit="$(git rev-parse --quiet --verify "$name^{commit}")"; then
    echo "old-build: this clone has no commit $name; in a shallow clone, run git fetch --unshallow" >&2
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

if [[ "${2:-}" != source && ! -x "$old/release/accord" ]]; then
    echo "old-build: building $name" >&2
    # In earlier commits, the release profile is that of the packages.
    profile=release
    if grep -qF '[profile.dist]' "$old/source/Cargo.toml"; then profile=dist; fi
    # The old commit may need another RocksDB; its own scripts provide it.
    (
        cd "$old/source"
        unset ROCKSDB_LIB_DIR
        export CARGO_TARGET_DIR="$old/target"
        scripts/rocksdb.sh
        # shellcheck source=scripts/env.sh
        . scripts/env.sh
        cargo build --profile "$profile" --locked --bin accord
    ) >&2
    mkdir -p "$old/release"
    mv "$old/target/$profile/accord" "$old/release/accord"
    rm -rf "$old/target"
fi
echo "$old"
