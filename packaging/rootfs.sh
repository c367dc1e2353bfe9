#!/usr/bin/env bash
# rootfs.sh PROGRAM FOLDER [NOTICES]: creates the container image's file system in FOLDER, on Debian or Ubuntu.
# It holds the program, the libraries that it loads, the public CAs and the licences. It has no shell.
set -euo pipefail
program="$1"
root="$2"
umask 022

install -D -m 755 "$program" "$root/usr/bin/accord"
ldd "$program" | grep -o '/[^ ]*' | while read -r library; do
    install -D -m 755 "$library" "$root$library"
done
for package in libc6 libgcc-s1 ca-certificates; do
    install -D -m 644 {,"$root"}"/usr/share/doc/$package/copyright"
    # Vulnerability scanners read the versions from here.
    dpkg-query --status "$package" | install -D -m 644 /dev/stdin "$root/var/lib/dpkg/status.d/$package"
done
install -D -m 644 -t "$root/usr/share/common-licenses" /usr/share/common-licenses/{GPL-3,LGPL-2.1,MPL-2.0}
install -D -m 644 -t "$root/usr/share/doc/accord" "$(dirname "$0")/../LICENSE" "${@:3}"

mkdir -p "$root"/{dev,proc,sys,etc/accord,etc/ssl/certs,var/lib/accord}
install -d -m 1777 "$root/tmp"
# This machine's own bundle may contain private CAs.
awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
printf '%s\n' 'root:x:0:0::/:/nonexistent' 'accord:x:65532:65532::/var/lib/accord:/nonexistent' >"$root/etc/passwd"
printf '%s\n' 'root:x:0:' 'accord:x:65532:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
