//! The files that `deploy/release` has built. Only `./deploy/test release` runs these tests.
//! It knows those of the second architecture by `arm64` in their names.

use std::time::Duration;

use quorumsql_harness::servers::Postgres;

use crate::machine::{Workspace, quote, script};
use crate::pages::repository;
use crate::sandbox::sandboxed;
use crate::systemd::Systemd;

/// An emulated node is many times slower.
const DEMO_LIMIT: Duration = Duration::from_secs(1300);

/// `install` and `remove` are the commands of a package manager.
fn install_and_serve(install: &str, remove: &str) {
    sandboxed(|| {
        let workspace = Workspace::new();
        workspace.shell(&script("overlays"));
        // systemd gets a /tmp of its own, which would hide a checkout there.
        workspace.shell(r#"cp -rT "$QUORUMSQL_RELEASE" /var/cache/packages"#);
        let server = Postgres::start(&[]);
        let variables = format!(
            "install_package() {{ {install}; }}; remove_package() {{ {remove}; }}; server={}\n",
            server.address()
        );
        Systemd::boot(&workspace, &[]).run(&workspace, &(variables + &script("installed")));
    });
}

/// Runs a script that ends with the demo's check, which is in `$check_demo`.
fn check_demo(name: &str) {
    sandboxed(|| {
        let workspace = Workspace::new();
        let check = quote(
            &repository()
                .join("deploy/testing/check-demo")
                .display()
                .to_string(),
        );
        let mut shell = workspace.start(&[], &format!("check_demo={check}\n{}", script(name)));
        assert_eq!(shell.wait_exit(DEMO_LIMIT), Some(0), "{}", shell.output());
    });
}

/// `names` are those of one architecture in Rust, Debian and ELF.
fn check_files(names: &str) {
    Workspace::new().shell(&format!("set {names}\n{}", script("release-files")));
}

#[test]
fn the_x86_64_files_have_checksums_and_hold_one_build() {
    check_files("x86_64 amd64 X86-64");
}

#[test]
fn the_arm64_files_have_checksums_and_hold_one_build() {
    check_files("aarch64 arm64 AArch64");
}

#[test]
fn the_deb_is_installed_and_serves_a_query() {
    install_and_serve(
        "dpkg --no-triggers --install /var/cache/packages/quorumsql_*_amd64.deb",
        "dpkg --no-triggers --remove quorumsql",
    );
}

/// Debian's rpm knows none of the machine's packages, so it can check no dependency.
#[test]
fn the_rpm_is_installed_and_serves_a_query() {
    install_and_serve(
        "rpm --dbpath /var/lib/rpm --nodeps --upgrade --replacepkgs /var/cache/packages/*.x86_64.rpm",
        "rpm --dbpath /var/lib/rpm --nodeps --erase quorumsql",
    );
}

#[test]
fn the_tarball_passes_the_demos_check_with_nothing_but_the_oldest_glibc() {
    check_demo("oldest-glibc");
}

#[test]
fn the_arm64_binary_passes_the_demos_check_under_qemu() {
    check_demo("qemu");
}
