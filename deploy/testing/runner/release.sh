# shellcheck shell=bash
# Sourced by deploy/test: tries what we ship: the release build, the packages, the image and the chart.

# A release build from nothing, which takes longer than all tests.
cargo_install() {
    debian_servers
    check "cargo install" deploy/testing/try-cargo-install
}
# Builds a release, for which each architecture takes as long as `install`, and tries its packages.
release() {
    local filter='binary(package) & test(/^release::/)'
    case "$*" in
        x86_64) filter+=' - test(arm64)' ;;
        aarch64) filter+=' & test(arm64)' ;;
    esac
    packages rpm qemu-user
    check release env -u RUSTC_WORKSPACE_WRAPPER deploy/release "$@"
    # The packages of an earlier build may still be there.
    [ "${failed:?}" -eq 0 ] || return
    log=target/deploy/test-release.log timed "tests of the release" tests --ignore-default-filter -E "$filter"
}
# instructions [--store] [PROGRAM]: without a PROGRAM, it builds the release of this checkout.
instructions() {
    local options=(--cost instructions --stored chaos/bench/instructions.txt --without "HAProxy,PgBouncer,Odyssey,Router,io_uring")
    if [ "${1:-}" = --store ]; then options+=(--store); shift; fi
    local program=${1:-target/release/quorumsql}
    if [ $# -eq 0 ]; then
        check "release build" env -u RUSTC_WORKSPACE_WRAPPER -u RUSTFLAGS \
            cargo build --locked --release --package quorumsql-node --bin quorumsql
        [ "$failed" -eq 0 ] || return
    fi
    locate_programs
    QUORUMSQL_BIN=$(realpath "$program") TMPDIR=$(data_directory) \
        check instructions target/debug/examples/quorumsql-chaos bench shapes "${options[@]}"
}
train() {
    locate_programs
    TMPDIR=$(data_directory) check training deploy/pgo/train "$@"
}
benchmark_programs() { debian_servers; server_packages sysbench; benchmark_tools; }
# The image under podman, with the binary of the tests.
container() {
    packages podman buildah runc netavark aardvark-dns iptables debootstrap
    check container deploy/testing/try-container "$QUORUMSQL_BIN"
}
# The chart's pods under a real kubelet, with the binary of the tests.
kubernetes() {
    install_kubernetes
    check kubernetes deploy/testing/kubernetes/run "$QUORUMSQL_BIN" "$@"
}
chart_programs() { debian_servers; python_clients; }
