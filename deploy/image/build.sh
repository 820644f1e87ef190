#!/usr/bin/env bash
# Builds the image `meridian:VERSION`, which contains one static binary and nothing else. No base
# image is pulled.
#
#   deploy/image/build.sh [TAG]                   TAG: by default meridian:VERSION and meridian:latest
#   CARGO_PROFILE=release deploy/image/build.sh   builds sooner than with `dist`, and runs slower
#   MERIDIAN_BIN=FILE deploy/image/build.sh       uses this static binary instead of building one
#
# Needs cargo, a C compiler with the static C library (glibc's libc.a, in libc6-dev or
# glibc-static), and docker.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cd "$root"
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)
tag=${1:-meridian:$version}
target=x86_64-unknown-linux-gnu
[[ $(uname -m) != aarch64 ]] || target=aarch64-unknown-linux-gnu

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

binary=${MERIDIAN_BIN:-}
if [[ -z $binary ]]; then
    # RUSTFLAGS in the environment replaces the flags of .cargo/config.toml, and
    # CARGO_ENCODED_RUSTFLAGS replaces both, so set all flags here. With an explicit target, build
    # scripts and macros, which cannot be static, are built without them.
    unset CARGO_ENCODED_RUSTFLAGS
    profile=${CARGO_PROFILE:-dist}
    [[ $profile == dist || $profile == release ]] || fail "CARGO_PROFILE is '$profile': choose dist or release"
    RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" \
        cargo build --locked --profile "$profile" --target "$target" -p meridian
    binary=${CARGO_TARGET_DIR:-target}/$target/$profile/meridian
fi
[[ -x $binary ]] || fail "$binary does not exist or is not executable"
# A dynamically linked program would not start in an image without a loader.
if grep -qa 'ld-linux\|ld-musl' <(head -c 4096 "$binary"); then
    fail "$binary is not static: check whether .cargo/config.toml or the environment overrides RUSTFLAGS"
fi

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
cp "$binary" "$context/meridian"
# The build directory keeps the symbols and line numbers; the image does not need them.
if command -v strip >/dev/null; then strip "$context/meridian"; fi
# Volumes inherit the owner of these directories.
mkdir -p "$context/data" "$context/config"
docker build --quiet --tag "$tag" --tag "${tag%:*}:latest" --build-arg VERSION="$version" \
    --file deploy/image/Dockerfile "$context" >/dev/null
docker image inspect --format "$tag: {{.Size}} bytes, {{.Architecture}}, runs as {{.Config.User}}" "$tag"
