#!/usr/bin/env bash
# build.sh PROGRAM FOLDER: packages a built `accord` and both client libraries in FOLDER (`make dist`).
#
# The packages need the C library that PROGRAM was built against, or a newer one.
set -euo pipefail
program="$(realpath -e "$1")"
out="$(realpath -m "$2")"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/env.sh
. scripts/env.sh
umask 022

stop() {
    echo "dist: $*" >&2
    exit 1
}

for tool in strip dpkg-deb dpkg-shlibdeps npm python3; do
    command -v "$tool" >/dev/null || stop "$tool is missing. On Debian: apt-get install dpkg-dev npm python3-venv"
done
read -r _ version _ <<<"$("$program" --version)"
expected="$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)"
[[ "$version" == "$expected" ]] || stop "$program has version $version, but this source has $expected"

# Files get the commit's time, so that the same program gives the same packages.
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
# The files that the tarball and the Debian package share, relative to the installation prefix.
prefix="$work/prefix"
made="$work/made"
name="accord-$version-linux-$(uname -m)"

stage() {
    local shell file
    mkdir -p "$prefix/bin" "$made"
    strip --remove-section=.comment -o "$prefix/bin/accord" "$program"
    chmod 755 "$prefix/bin/accord"
    "$program" man "$prefix/share/man/man1"
    while read -r shell file; do
        "$program" completions "$shell" | install -D -m 644 /dev/stdin "$prefix/share/$file"
    done <<'FILES'
bash bash-completion/completions/accord
zsh zsh/site-functions/_accord
fish fish/vendor_completions.d/accord.fish
FILES
    install -D -m 644 -t "$prefix/lib/systemd/system" packaging/systemd/accord*
    install -D -m 755 -t "$prefix/libexec/accord" packaging/systemd/backup
    python3 packaging/manual.py "$prefix/share/doc/accord"
    install -D -m 644 -t "$prefix/share/doc/accord" LICENSE CHANGELOG.md
    python3 packaging/notices.py >"$prefix/share/doc/accord/THIRD-PARTY-NOTICES.txt"
    cp "$prefix/share/doc/accord/"{LICENSE,THIRD-PARTY-NOTICES.txt} "$made"
}

tarball() {
    cp -a "$prefix" "$work/$name"
    sed -i 's|^\(Exec[A-Za-z]*\)=/usr/|\1=/usr/local/|' "$work/$name"/lib/systemd/system/*.service
    tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner \
        --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip --no-name >"$made/$name.tar.gz"
}

image() {
    packaging/rootfs.sh "$prefix/bin/accord" "$work/rootfs" "$made/THIRD-PARTY-NOTICES.txt"
    python3 packaging/image.py "$work/rootfs" "$version" "$(dpkg --print-architecture)" "$made/$name.oci.tar"
}

clients() {
    (cd clients/js && npm pack --silent --ignore-scripts --pack-destination "$made" >/dev/null)
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$made" ./clients/python
}

stage
tarball
packaging/debian/build.sh "$prefix" "$version" "$made"
image
clients
(cd "$made" && sha256sum -- * >"$work/SHA256SUMS")

mkdir -p "$out"
mv "$made"/* "$work/SHA256SUMS" "$out"
echo "dist: wrote these files to $out:"
awk '{ print "  " $2 } END { print "  SHA256SUMS" }' "$out/SHA256SUMS"
