#!/usr/bin/env bash
# build.sh PREFIX VERSION FOLDER: builds the Debian package in FOLDER, from the files that ../build.sh has staged.
#
# DEBFULLNAME and DEBEMAIL name the maintainer. The default is the author of the last commit.
set -euo pipefail
prefix="$1"
# A pre-release sorts before its release only with a tilde.
version="${2/-/\~}"
out="$3"
here="$(cd "$(dirname "$0")" && pwd)"

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
root="$work/root"
doc="$root/usr/share/doc/accord"
maintainer="${DEBFULLNAME:-$(git -C "$here" log -1 --format=%an)}"
maintainer+=" <${DEBEMAIL:-$(git -C "$here" log -1 --format=%ae)}>"

mkdir -p "$root/DEBIAN"
cp -a "$prefix" "$root/usr"
mv "$root/usr/share/zsh/"{site-functions,vendor-completions}
install -D -m 644 "$here/lintian-overrides" "$root/usr/share/lintian/overrides/accord"
install -m 644 "$here/copyright" "$doc"
rm "$doc/LICENSE"
cat >"$doc/changelog" <<CHANGELOG
accord ($version) unstable; urgency=medium

  * See CHANGELOG.md.gz for the changes in this version.

 -- $maintainer  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
CHANGELOG
gzip -9 --no-name "$doc"/{changelog,CHANGELOG.md,THIRD-PARTY-NOTICES.txt} "$root"/usr/share/man/man1/*

# dpkg-shlibdeps runs only in a directory that has this file.
install -D /dev/null "$work/debian/control"
libraries="$(cd "$work" && dpkg-shlibdeps -O "$root/usr/bin/accord")"
control="$(<"$here/control")"
fill() { control="${control/"\${$1}"/"$2"}"; }
fill version "$version"
fill architecture "$(dpkg --print-architecture)"
fill maintainer "$maintainer"
fill size "$(du --summarize --apparent-size --block-size=1024 "$root/usr" | cut -f 1)"
fill libraries "${libraries#shlibs:Depends=}"
echo "$control" >"$root/DEBIAN/control"
install -m 755 -t "$root/DEBIAN" "$here"/{postinst,prerm,postrm}
(cd "$root" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)

dpkg-deb --root-owner-group -Zxz --build "$root" "$out" >/dev/null
