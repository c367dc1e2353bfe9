#!/usr/bin/env bash
# prebuilt.sh FOLDER: assembles a static RocksDB from conda-forge packages. Writes librocksdb.a, the libstdc++.a
# that it needs, and their licences to FOLDER. On failure, prints the reason.
#
# A hash of this file is part of the archive's path (scripts/env.sh), so any edit causes a new download.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/env.sh
. scripts/env.sh
# shellcheck source=scripts/conda.sh
. scripts/conda.sh

folder="$1"
log="$folder.log"
work="$folder/work"

# The library versions that RocksDB was compiled against. Only the licence of libgcc is used.
packages() {
    cat <<'PACKAGES'
00c1c04f682a110b5be390e407f855a08104dc24645c69c52114fdcd6ee58489 linux-64/rocksdb-11.8.1-h5280e37_1_default.conda
16080a1c7724f7d25727cdc23c7658e0cec2db52448c1dc0c33467ee2c6e1c62 linux-64/zlib-1.3.2-h25fd6f3_3.conda
b9d4c25a176e8abdbe57b8fd139cddeaeaa9bc15b30dbd45c7a5baef2aee7fab linux-64/zstd-static-1.5.7-hc11d045_6.conda
ebbad84bdebd8a9964020d74dcce0f211f1431878c66326f6115dcb59e4c3469 noarch/libstdcxx-devel_linux-64-16.2.0-h86e191b_107.conda
e031634c3a928f9594eba868bc46ef5230d6571a364a0c63215b06c4563bfcea linux-64/libgcc-16.2.0-ha9f2e26_7.conda
PACKAGES
}

give_up() {
    echo "$*"
    exit 1
}

# ---- fetching --------------------------------------------------------------

fetch() {
    local tool
    tool="$(conda_tool)" || give_up "downloading it needs micromamba, or python3 with venv (Debian's python3-venv)"
    echo "rocksdb: downloading conda-forge's build of RocksDB with $tool (ACCORD_ROCKSDB=source compiles it instead, in 10 to 40 minutes)" >&2
    conda_fetch "$work" "$(packages)" >"$log" 2>&1 || give_up "conda-forge's packages could not be fetched (see $log)"
}

# ---- assembling ------------------------------------------------------------

# file PACKAGE NAME: prints the path of a file in an unpacked package.
file() { find "$work" -type f -path "*/$1-[0-9]*/$2" -print -quit; }

# Prints the directory of the librocksdb-sys crate. `cargo metadata` downloads it if necessary.
bindings() {
    cargo metadata --locked --format-version 1 --filter-platform x86_64-unknown-linux-gnu |
        sed -n 's/.*"manifest_path":"\([^"]*librocksdb-sys[^"/]*\)\/Cargo.toml".*/\1/p'
}

# No package has a static Snappy, but librocksdb-sys includes its source.
compile_snappy() { # BINDINGS
    local source
    for source in "$1"/snappy/snappy{,-sinksource}.cc scripts/rocksdb/snappy-shim.cc; do
        "${CXX:-c++}" -c -std=c++17 -O2 -fPIC -DNDEBUG -DHAVE_BUILTIN_CTZ=1 -DHAVE_BUILTIN_EXPECT=1 \
            -I "$1" -I "$1/snappy" "$source" -o "$work/$(basename "$source" .cc).o"
    done
}

# Uses short symbolic links, because `ar` scripts do not support spaces or plus signs in paths.
join() {
    cd "$work"
    ln -s "$(file rocksdb lib/librocksdb.a)" rocksdb.a
    ln -s "$(file zlib lib/libz.a)" z.a
    ln -s "$(file zstd-static lib/libzstd.a)" zstd.a
    ar -M <<'SCRIPT'
CREATE joined.a
ADDLIB rocksdb.a
ADDLIB z.a
ADDLIB zstd.a
ADDMOD snappy.o, snappy-sinksource.o, snappy-shim.o
SAVE
END
SCRIPT
}

[[ "$(uname -sm)" == "Linux x86_64" ]] || give_up "a prebuilt archive exists only for x86-64 Linux"
version="$(accord_rocksdb_version)"
packages | grep -q "/rocksdb-${version#*+}-" || give_up "scripts/rocksdb/prebuilt.sh does not list packages of version $version"

mkdir "$work"
fetch
bindings="$(bindings)"
compile_snappy "$bindings"
(join)
mv "$work/joined.a" "$folder/librocksdb.a"
cp "$(file libstdcxx-devel_linux-64 '*/libstdc++.a')" "$folder"

mkdir "$folder/licences"
cp "$(file rocksdb 'info/licenses/*')" "$folder/licences/rocksdb"
cp "$bindings/rocksdb/LICENSE.leveldb" "$folder/licences/rocksdb-leveldb"
cp "$(file zlib 'info/licenses/*')" "$folder/licences/zlib"
cp "$(file zstd-static 'info/licenses/*')" "$folder/licences/zstd"
cp "$bindings/snappy/COPYING" "$folder/licences/snappy"
cp "$(file libgcc '*/RUNTIME.LIBRARY.EXCEPTION')" "$folder/licences/libstdc++"
rm -r "$work"
