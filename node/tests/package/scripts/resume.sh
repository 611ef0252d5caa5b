# shellcheck shell=bash
# `deploy/test --long` with the real nextest, in a small project that needs no servers.
export STATE=$PWD
unset "${!NEXTEST@}"
export NEXTEST_TEST_THREADS=1
mkdir -p project/{.config,node/{src,tests}}
cd project || exit
cp -a "${deploy:?}" .
echo 'install_all_tiers() { :; }; packages() { :; }' >>deploy/testing/programs.sh
echo '[profile.long]' >.config/nextest.toml
echo 'workspace = { members = ["node"], resolver = "3" }' >Cargo.toml
echo 'package = { name = "small", edition = "2024" }' >node/Cargo.toml
printf '%s\n' target Cargo.lock >.gitignore
tee node/src/lib.rs >node/tests/new.rs <<'END'
#[cfg(test)]
fn shell(script: &str) {
    assert!(std::process::Command::new("bash").args(["-c", script]).status().unwrap().success());
}
#[test]
fn a() { shell("printf a >>$STATE/ran") }
#[test]
fn ab() { shell("printf b >>$STATE/ran; . $STATE/then") }
END
git init --quiet
git add .
commit() {
    git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit --quiet --allow-empty -m test
    git rev-parse --short=8 HEAD
}
long() { env --default-signal=INT bash -c 'RUNNER=$$ exec deploy/test --long "$@"' - "$@"; }
fails() { ! long "$@"; }
shows() { long list | grep -Ex "$1 +$2"; }
ran() { [ "$(cat "$STATE/ran")" = "$1" ]; }

: An interrupt ends the whole run.
first=$(commit)
# shellcheck disable=SC2016
echo 'kill -INT $RUNNER; false' >"$STATE/then"
fails run node-new unit
ran ab
shows node-new "unfinished .*  $first"
shows unit 'not run'

: A failure does not, and a test of the same name in another binary still runs.
echo false >"$STATE/then"
fails run node-new unit
ran abbab
shows node-new "failed .*  $first"

: A pass names every commit that it rests on, is outdated by any other, and is not repeated.
second=$(commit)
echo true >"$STATE/then"
long run node-new
long run node-new
ran abbabb
shows node-new "outdated .*  $first $second"

: A forgotten part starts afresh, and a part without tests does not pass.
fails forget typo
long forget node-new
touch edit
fails run node-new soak
ran abbabbab
shows node-new "passed .*  $second\+edits"
shows soak 'failed .*'
shows unit 'failed .*'
rm edit
commit
shows node-new "outdated .*  $second\+edits"
long forget
shows unit 'not run'
