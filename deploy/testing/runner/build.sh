# shellcheck shell=bash
# Sourced by deploy/test: the builds, which all share one target directory.

# The generator of the protobuf code would add features to dependencies of the program. The others have no tests.
workspace=(--workspace --exclude=quorumsql-{proto-generator,proto,types,features,harness-macros})
# The tests that need installed programs have `test = false`, so cargo takes them only by name.
# `--tests` would cancel the names. The one example is the program of chaos.
all_tests=(--lib --examples '--test=*')

fetch_crates() { fetch_from crates.io "the crates of Cargo.lock" cargo fetch --quiet --target "$(rustc --print host-tuple)"; }

build() {
    fetch_crates
    exec cargo build "${workspace[@]}" --bins --examples '--test=*' "$@"
}

# Also the unit tests, which `cargo build` cannot select beside named tests.
build_all() { (build "$@") && cargo test --no-run "${workspace[@]}" "${all_tests[@]}" "$@"; }

# The program, as cargo builds it for one of its test binaries. A build of its own would have other features.
build_program() {
    fetch_crates
    exec cargo test --no-run --package=quorumsql-node --test=package
}

build_benchmark() {
    fetch_crates
    exec cargo build "${workspace[@]}" --examples
}

# build_while INSTALLER BUILDER: ends the script if an installation fails, and fails if the build does.
build_while() {
    in_background "$2"
    local build=$!
    "$1" || { kill "$build" 2>/dev/null; exit 1; }
    wait "$build" || { failed=$((failed + 1)); return 1; }
}

build_and_install() { timed "build and installation" build_while "${1:-install_all_tiers}" build; }
