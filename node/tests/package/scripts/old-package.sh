# shellcheck shell=bash
# Builds the Debian package of the last closed feature level's commit into $1/packages, with that
# commit's own scripts. QUORUMSQL_OLD_BIN names a build of the commit, which saves compiling it.
set -o pipefail
commit=59b2a17a
source=$1/$commit
if [ ! -e "$source/unpacked" ]; then
    mkdir -p "$source"
    git archive $commit | tar -x -C "$source"
    touch "$source/unpacked"
fi
binary=${QUORUMSQL_OLD_BIN:-$source/target/demo/quorumsql}
if [ -z "${QUORUMSQL_OLD_BIN:-}" ]; then
    env -C "$source" -u RUSTC_WORKSPACE_WRAPPER QUORUMSQL_COMMIT=$commit \
        cargo rustc --locked --profile demo --package quorumsql-node --bin quorumsql --target-dir target \
        -- -Clink-arg=-Wl,--build-id
fi
rm -rf "$1/packages"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct $commit) "$source/deploy/debian/build" --quick --binary "$binary" --output "$1/packages"
