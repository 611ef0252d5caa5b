//! What the binary calls itself: version and commit, which is `QUORUMSQL_COMMIT` or what git says. Also links jemalloc's options.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORUMSQL_COMMIT");
    println!("cargo::rerun-if-changed=build.rs");
    let commit = match env::var("QUORUMSQL_COMMIT") {
        Ok(commit) => commit,
        // Debug builds follow every edit; to name the commit too would compile this crate anew after each.
        Err(_) if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() => "debug".to_owned(),
        Err(_) => from_git(),
    };
    let version = env!("CARGO_PKG_VERSION");
    let build = if commit.is_empty() {
        version.to_owned()
    } else {
        format!("{version}+{commit}")
    };
    println!("cargo::rustc-env=QUORUMSQL_BUILD={build}");
    // Packages find their debug symbols by this id, which not every C compiler asks for by itself.
    println!("cargo::rustc-link-arg-bins=-Wl,--build-id");
    link_malloc_conf();
}

/// Not through `.cargo/config.toml`, which `cargo install --git` does not read. An object file, because the linker would take
/// jemalloc's own weak symbol and leave an archive alone.
fn link_malloc_conf() {
    println!("cargo::rerun-if-changed=malloc_conf.c");
    for object in cc::Build::new()
        .file("malloc_conf.c")
        .compile_intermediates()
    {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
}

/// Empty outside of a repository.
fn from_git() -> String {
    // Written with every commit and checkout.
    let moves = "../.git/logs/HEAD";
    if Path::new(moves).exists() {
        println!("cargo::rerun-if-changed={moves}");
    }
    let asked = Command::new("git")
        .args(["rev-parse", "--short=7", "HEAD"])
        .output();
    asked
        .ok()
        .filter(|output| output.status.success())
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}
