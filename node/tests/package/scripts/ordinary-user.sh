# shellcheck shell=bash
# deploy/demo as `nobody`. The build of the tests stands in for the one that cargo would make.
mkdir -p bin target/demo
cp "${program:?}" target/demo/quorumsql
printf '#!/bin/sh\necho cargo 1.100.0\n' >bin/cargo
chmod +x bin/cargo
chown -R nobody .
as_user=(setpriv --reuid nobody --regid nogroup --clear-groups env "HOME=$PWD" "TMPDIR=$PWD" "PATH=$PWD/bin:/usr/bin")

"${as_user[@]}" deploy/test --help | grep 'first tier'
if "${as_user[@]}" deploy/test rest 2>refusal; then false; else grep 'need root' refusal; fi

"${as_user[@]}" deploy/demo --nodes 1 &>demo.log &
trap 'cat demo.log' EXIT
is_ready() { kill -0 $! || exit; grep -qx ready demo.log; }
await is_ready
"${as_user[@]}" target/demo/quorumsql ctl sql -e 'SELECT 40 + 2' | grep 42
[ "$(PGPASSWORD=demo psql -h 127.0.0.1 -p 6133 -U demo -Atc 'SELECT 40 + 2')" = 42 ]
if grep installing demo.log; then false; fi
