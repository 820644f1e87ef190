#!/usr/bin/env bash
# Builds meridian and kv-cli with profile-guided optimisation, and prints their directory. It builds
# them with counters, runs the workloads of kv-bench, and builds them again with the counts.
# Code that these key-value workloads do not run, such as the archive, may become slower.
# deploy/debian/build.sh takes the directory as MERIDIAN_BINARIES. CI does not run this script.
#
#   deploy/pgo/build.sh
#   LLVM_PROFDATA=FILE    an llvm-profdata of rustc's LLVM version, instead of the toolchain's
#
# Needs Linux, cargo, a C compiler, and `rustup component add llvm-tools`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -nE 's/^LLVM version: ([0-9]+).*/\1/p')
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
# The format of the counts changes between versions.
[[ $("$profdata" --version 2>/dev/null) == *"LLVM version $llvm."* ]] ||
    fail "$profdata is missing or not of LLVM $llvm: run 'rustup component add llvm-tools', or set LLVM_PROFDATA"

# Other flags rebuild everything, so these builds get a directory of their own.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/pgo")
programs=$target/$host/dist
counts=$target/counts

# Both builds select the same packages: otherwise features differ, and with them the functions'
# names. With a named target the flag does not apply to build scripts and macros.
build() {
    CARGO_ENCODED_RUSTFLAGS=$1 cargo build --locked --profile dist --target "$host" --target-dir "$target" \
        -p meridian -p kv-cli -p meridian-bench --bin meridian --bin "$2"
}

bench() {
    LLVM_PROFILE_FILE=$counts/%m.profraw "$programs/kv-bench" "$@" --meridian "$programs/meridian" >&2
}

# Code that never runs here is optimised for size, so the workloads cover much and are short.
train() {
    local short=(--seconds 1 --warm-up 0.2)
    bench run --system meridian --clients 1,64 "${short[@]}"
    bench run --system meridian-tls --divided --workload put,get,txn --clients 1,64 "${short[@]}"
    bench run --system meridian --regions 3 --workload get,txn --clients 64 "${short[@]}"
    # Long enough for compaction and checkpoints.
    bench run --system meridian --workload put,get --clients 256 --keys 1000000 --seconds 15 --warm-up 0 \
        --set storage.checkpoint_interval_ms=10000
    bench sql --systems meridian --scale 1 --keys 20000 --clients 1,16 "${short[@]}"
}

build -Cprofile-generate kv-bench
rm -rf "$counts" "$target"/*.profdata
train
"$profdata" merge --output "$counts/all" "$counts"/*.profraw
# A server that is killed writes no counts, and all of its code would be optimised for size.
"$profdata" show --function LogWriter --counts "$counts/all" | grep -E 'Block counts: .*[1-9]' >/dev/null ||
    fail "the servers wrote no counts: run this script again on an idle machine"
# Cargo notices a new name of the file, but not new content.
profile=$target/$(cksum <"$counts/all" | cut -d ' ' -f 1).profdata
mv "$counts/all" "$profile"
build "-Cprofile-use=$profile" kv-cli
# It still counts, so it is of no use for measurements.
rm "$programs/kv-bench"
echo "$programs"
