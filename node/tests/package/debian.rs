//! The Debian package under the checkers, such as lintian.

use crate::machine::{PACKAGE, install, on_own_machine, script};
use crate::pages::repository;

/// Holds a copy of `docs/`.
const MANUAL: &str = "usr/share/doc/quorumsql/manual";

#[test]
fn lintian_and_systemd_analyze_accept_the_package() {
    on_own_machine(|workspace| {
        workspace.shell(&install());
        workspace.shell(&script("judges"));
        // Read from the package, because minimal systems do not install /usr/share/doc.
        workspace.shell(&format!(
            "dpkg-deb --fsys-tarfile {PACKAGE} | tar -x ./{MANUAL}; diff -r {MANUAL} '{}'",
            repository().join("docs").display()
        ));
        workspace.shell(&format!(
            "dpkg-deb --fsys-tarfile {PACKAGE} | tar -xO ./usr/share/doc/quorumsql/CHANGELOG.md |
            grep -F '](manual/operate/nodes.md'"
        ));
    });
}
