# shellcheck shell=bash
# Sourced by deploy/test: the lints and other checks of the source. They need no root.

format() { check format cargo fmt --all --check; }
clippy() { QUORUMSQL_DENY_WARNINGS=1 check clippy findings build_all; }
docs() {
    check docs env -u RUSTC_WORKSPACE_WRAPPER RUSTDOCFLAGS="-D warnings" cargo doc --workspace --lib --examples \
        --no-deps --document-private-items --quiet
    # nextest does not run these.
    check doctests cargo test "${workspace[@]:?}" --doc --quiet
}
# The demo's build has no debug assertions and no default features, as no build of the tests does.
demo() { check demo cargo check --quiet --profile demo -p quorumsql-node --no-default-features; }
licences() { install_cargo_deny; check licences cargo deny --log-level error check bans licenses sources; }
advisories() { install_cargo_deny; check advisories cargo deny check advisories; }
workflows() { install_linters; install_actionlint; check workflows actionlint .github/workflows/*.yml; }
site() { check site deploy/site; }
oldest-rust() {
    rustup run "${oldest_rust:?}" rustc --version || die "first run: rustup toolchain install $oldest_rust"
    # `--benches` selects the unit tests.
    check "Rust $oldest_rust" env -u RUSTC_WORKSPACE_WRAPPER rustup run "$oldest_rust" \
        cargo check --locked --workspace --lib --bins --examples --benches '--test=*'
}
scripts() {
    install_linters
    install_console_tools
    check shellcheck deploy/testing/lint shell
    check ruff deploy/testing/lint python
    check console deploy/testing/lint console
    check "oldest Rust of the scripts" grep -qx "rust-version = \"$oldest_rust\"" Cargo.toml
}

# findings BUILDER...
# What Clippy has found while it compiled; cargo repeats that without building again. Each release of
# Clippy has new warnings, so they fail a run only on request.
findings() {
    local found
    found=$("$@" --quiet 2>&1) || { echo "$found"; return 1; }
    [ -n "${RUSTC_WORKSPACE_WRAPPER:-}" ] || found+="warning: Clippy is not installed"
    [ -z "$found" ] || { echo "$found"; [ -z "${QUORUMSQL_DENY_WARNINGS:-}" ]; }
}

proto_checksums() { find proto/{proto,generator,generated} -type f | LC_ALL=C sort | xargs sha256sum; }

# The generator takes minutes to build. So it runs only if proto/checksums, which is written after it
# has passed, no longer fits its source, its inputs or its outputs. A long run always runs it.
generated_code_is_current() {
    if [ -z "${QUORUMSQL_LONG:-}" ] && proto_checksums | cmp -s - proto/checksums; then return; fi
    QUORUMSQL_DENY_WARNINGS=1 findings cargo test --no-run --package=quorumsql-proto-generator || return
    cargo test --quiet --package=quorumsql-proto-generator || return
    proto_checksums | cmp -s - proto/checksums && return
    proto_checksums >proto/checksums
    echo "proto/checksums was outdated, and has been written anew: commit the file"
    return 1
}

proto() { check proto generated_code_is_current; }

all_lints() {
    local reason
    format
    scripts
    check clippy findings build_all
    check features unifier_has_all_features
    check "features of the tiers" tiers_share_dependencies
    check "lists of tests" lists_are_current
    proto
    licences
    workflows
    if reason=$(lacks micromamba); then skip "$reason" "the manual's site"; else site; fi
}
