# shellcheck shell=bash
# The first tier as `nobody`, with the real cargo, in a small project. Only for a machine of overlays.sh.
[ -d /run/layers ] || exit

mkdir -p /run/rust .config {node,ring}/src node/tests
touch node/tests/embedded.rs
mount --bind "$(rustc --print sysroot)" /run/rust
cp -a "${repository:?}/.ci" .
echo 'workspace = { members = ["node", "ring"], resolver = "3" }' >Cargo.toml
for name in node ring; do
    echo "package = { name = 'quorumsql-$name', edition = '2024' }" >$name/Cargo.toml
    echo "#[test] fn of_$name() { assert!(!std::path::Path::new(\"fail\").exists()) }" >$name/src/lib.rs
done
echo 'features = { local-model = [], otlp = [] }' >>node/Cargo.toml
echo 'lib.test = false' >>ring/Cargo.toml
echo 'quorumsql-node::cluster a_claim servers' >.config/first-tier.txt
cargo generate-lockfile --offline
chown -R nobody .
as_user=(python3 "$repository/node/tests/cluster/without_io_uring.py"
    setpriv --reuid nobody --regid nogroup --clear-groups env -i "HOME=$PWD" "TMPDIR=$PWD" PATH=/run/rust/bin:/usr/bin)
ends_with() { [ "$(tail -1 output)" = "$1" ]; }
trap 'cat output' EXIT

"${as_user[@]}" deploy/test >output
ends_with '1 passed, 0 failed, 2 skipped'
grep -A1 'because only root' output | grep a_claim
grep -A1 'because io_uring is refused' output | grep of_ring

: A failed test fails the command.
touch node/fail
if "${as_user[@]}" deploy/test >output; then false; fi
ends_with '0 passed, 1 failed, 2 skipped'

: In CI, a skip is a failure.
printf '#!/bin/sh\necho 3 passed, 0 failed, 2 skipped\n' >deploy/testing/bare-root
printf '#!/bin/sh\necho 4 passed, 0 failed\n' >deploy/test
if "${as_user[@]}" .ci/run >output; then false; fi
ends_with '7 passed, 2 failed'
