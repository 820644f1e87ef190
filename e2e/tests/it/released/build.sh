#!/usr/bin/env bash
# Builds the server of a released version, once, and prints its path:  build.sh COMMIT
#
# The source comes from the history of this repository. Dependencies that this checkout has already
# compiled are reused where version and features match; the rest takes two minutes on one core. The
# program is a debug build. It is kept in $MERIDIAN_RELEASED/COMMIT, by default in target/released,
# so a CI that keeps this directory builds each version only once.
set -euo pipefail

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

root=$(git -C "$(dirname "${BASH_SOURCE[0]}")" rev-parse --show-toplevel)
commit=$(git -C "$root" rev-parse --quiet --verify --short=12 "${1:?a commit}^{commit}") ||
    fail "the history lacks $1: in a shallow clone, run git fetch --unshallow"
target=${CARGO_TARGET_DIR:-$root/target}
kept=${MERIDIAN_RELEASED:-$target/released}/$commit
if [[ ! -x $kept/meridian ]]; then
    # Cargo distinguishes packages of two workspaces by their paths in them. One directory deeper,
    # the old packages do not replace ours.
    rm -rf "$kept"
    mkdir -p "$kept/source/$commit"
    git -C "$root" archive "$commit" | tar -x -C "$kept/source/$commit"
    cd "$kept/source"
    mv "$commit/Cargo.lock" .
    sed "s#path = \"crates/#path = \"$commit/crates/#; /^members = /s#\"\\([^\"]*\\)\"#\"$commit/\\1\"#g" "$commit/Cargo.toml" >Cargo.toml
    rm "$commit/Cargo.toml"
    # Cargo sets variables about the package of a test. Remove them, because build scripts that read
    # them would run again.
    unset "${!CARGO_PKG_@}" "${!CARGO_MANIFEST_@}"
    ours=$target/debug/meridian
    [[ ! -e $ours ]] || mv "$ours" "$kept/ours"
    CARGO_TARGET_DIR=$target cargo build --quiet --locked --package meridian --bin meridian \
        --config 'profile.dev.package."*".debug=false' >&2
    cp "$ours" "$kept/built"
    [[ ! -e $kept/ours ]] || mv "$kept/ours" "$ours"
    mv "$kept/built" "$kept/meridian"
    rm -rf "$kept/source"
fi
echo "$kept/meridian"
