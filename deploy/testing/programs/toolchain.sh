# shellcheck shell=bash
# Sourced by deploy/testing/install.sh: Rust and a C compiler.

oldest_rust=1.100

# is_at_least VERSION OLDEST
is_at_least() { printf '%s\n' "$2" "$1" | sort -Vc 2>/dev/null; }

has_rust() {
    local version
    read -r _ version _ < <(cargo --version 2>/dev/null) && is_at_least "$version" "$oldest_rust"
}

# Takes the first Rust that is new enough: that of the PATH, of the user's rustup, or of `install_rust`.
locate_rust() {
    local directory
    has_rust && return
    for directory in "${CARGO_HOME:-$HOME/.cargo}/bin" "${programs:?}"/rust/toolchains/*/bin; do
        if PATH=$directory:$PATH has_rust; then PATH=$directory:$PATH; return; fi
    done
    return 1
}

# Into the checkout, so that an older Rust of the user and the shell's profile stay as they are.
install_rust() {
    local home=$programs/rust
    say "Rust $oldest_rust or newer is missing: installing it from https://sh.rustup.rs into $home"
    command -v curl >/dev/null || packages curl ca-certificates
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs |
        RUSTUP_HOME=$home CARGO_HOME=$home RUSTUP_INIT_SKIP_PATH_CHECK=yes \
            sh -s -- -y --no-modify-path --profile minimal --component clippy,rustfmt && locate_rust && return
    die "cannot get Rust from rustup.rs. Install Rust $oldest_rust or newer, with clippy and rustfmt."
}

toolchain() {
    if ! command -v cc >/dev/null; then
        say "a C compiler is missing"
        packages gcc libc6-dev
    fi
    locate_rust || install_rust
}
