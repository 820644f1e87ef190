# The README's installation, with the real cargo, from the last commit. Optimisation would only take
# longer.
PATH=$machine_path
export CARGO_INSTALL_ROOT=$dir/installed CARGO_TARGET_DIR=$dir/target
export CARGO_PROFILE_DIST_OPT_LEVEL=0 CARGO_PROFILE_DIST_LTO=off CARGO_PROFILE_DIST_DEBUG=false
printed install URL "file://$root"
"$CARGO_INSTALL_ROOT/bin/meridian" --version
expect 1 "$CARGO_INSTALL_ROOT/bin/kv-cli" dev --postgres 127.0.0.1:0 -e 'put a 1; get a --format raw'
