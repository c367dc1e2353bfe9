#!/usr/bin/env bash
# Fails if a Rust test runs in no tier, because the build of its tier lacks its package or its Cargo feature.
set -euo pipefail
cd "$(dirname "$0")/.."

list() { scripts/cargo.sh "$1" nextest list --profile first --ignore-default-filter -E "$2" --message-format oneline; }
known="$(list dev 'all()' && list quick 'all()')"
run="$(list dev 'default()' && list quick 'not default()')"
if comm -23 <(sort -u <<<"$known") <(sort -u <<<"$run") | grep .; then
    echo "These tests run in no tier. Compare the profile first in .config/nextest.toml with scripts/cargo.sh."
    exit 1
fi
echo "each of the $(wc -l <<<"$run") tests runs in one tier"
