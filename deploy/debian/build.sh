#!/usr/bin/env bash
# Builds the Debian package for this machine's architecture and C library, and prints its path.
#
#   deploy/debian/build.sh [DIR]    DIR: where to put it, by default target/debian
#   MERIDIAN_BINARIES=DIR           packs meridian and kv-cli from there instead of building them
#   DEBFULLNAME, DEBEMAIL           the maintainer that the package names
#
# Needs cargo, a C compiler and dpkg-dev.
set -euo pipefail
umask 022

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$here/../..
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
out=${1:-$target/debian}

if ! command -v dpkg-shlibdeps >/dev/null; then
    echo "build.sh: dpkg-shlibdeps is missing: run 'apt install dpkg-dev'" >&2
    exit 1
fi
if [[ -z ${MERIDIAN_BINARIES:-} ]]; then
    (cd "$root" && cargo build --locked --profile dist --target-dir "$target" -p meridian -p kv-cli)
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/debian/meridian
share=$tree/usr/share
mkdir -p "$out" "$tree"/{DEBIAN,usr/bin} "$share/doc/meridian" \
    "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}

for name in meridian kv-cli; do
    program=$tree/usr/bin/$name
    strip -o "$program" "${MERIDIAN_BINARIES:-$target/dist}/$name"
    "$program" man --dir "$share/man/man1"
    "$program" completions bash >"$share/bash-completion/completions/$name"
    "$program" completions zsh >"$share/zsh/vendor-completions/_$name"
    "$program" completions fish >"$share/fish/vendor_completions.d/$name.fish"
done
gzip -9n "$share"/man/man1/*
install -D -m 644 -t "$tree/lib/systemd/system" "$root"/deploy/systemd/*
# Not under /etc: `meridian init` writes ids into the real file, which no upgrade may replace.
install -D -m 644 -t "$share/meridian" "$here/cluster.toml"
cp -r "$root"/docs/* "$share/doc/meridian/"
install -m 644 "$root/LICENSE" "$share/doc/meridian/copyright"
gzip -9n <"$root/CHANGELOG.md" >"$share/doc/meridian/changelog.gz"
install -m 755 -t "$tree/DEBIAN" "$here"/{postinst,prerm,postrm}
chmod -R u=rwX,go=rX "$tree"
(cd "$tree" && find lib usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums)

# dpkg-shlibdeps runs only where this file exists.
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$tree"/usr/bin/*)
version=$("$tree/usr/bin/meridian" --version | cut -d ' ' -f 2 | tr - '~')
architecture=$(dpkg --print-architecture)
cat >"$tree/DEBIAN/control" <<END
Package: meridian
Version: $version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-Local build} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk "$tree" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}, passwd
Suggests: postgresql-client
Section: database
Priority: optional
Description: distributed transactional store
 Meridian has a PostgreSQL and a key-value interface. This package contains
 the server, meridian, and the shell, kv-cli.
END

package=$out/meridian_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$tree" "$package" >/dev/null
echo "$package"
