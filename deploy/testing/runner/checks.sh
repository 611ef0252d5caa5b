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
    check "attributes of tests" deploy/testing/lint tests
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

# features_of PACKAGES...: each dependency with its features, and whether the program or only its build uses it.
features_of() {
    local tree=(cargo tree --quiet --prefix none "$@")
    { "${tree[@]}" --format '{p} {f}'; "${tree[@]}" --format '{p} {f} (linked)' --edges no-build,no-proc-macro; } |
        sed '/^$/d; s/ (\*)$//' | sort -u
}

# has_features FEATURES OWN PACKAGES...: whether all dependencies of the crate OWN are among the FEATURES.
has_features() {
    local found
    found=$(features_of "${@:3}") || return
    grep -vxFf <(echo "$1") <<<"$found" | grep -vE "^($2|quorumsql-features) " || return 0
    echo "with ${*:3}, cargo compiles these again. Ask for their other features in chaos/features/Cargo.toml;"
    echo "cargo tree --workspace --invert CRATE --depth 0 --format '{f}' lists them"
    return 1
}

# Whether the first tier and each `cargo test -p CRATE` can use the workspace's compiled dependencies.
selections_share_dependencies() {
    local all crate status=0
    all=$(features_of "${workspace[@]}") || return
    has_features "$all" quorumsql-node "${first_packages[@]:?}" || status=1
    for crate in $(cargo tree --quiet "${workspace[@]}" --edges normal --depth 0 | cut -d' ' -f1); do
        has_features "$all" "$crate" --package "$crate" || status=1
    done
    return "$status"
}

features() { check features selections_share_dependencies; }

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
    features
    check "lists of tests" lists_are_current
    proto
    licences
    workflows
    if reason=$(lacks micromamba); then skip "$reason" "the manual's site"; else site; fi
}
