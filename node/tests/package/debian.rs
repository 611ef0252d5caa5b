//! The package before its judges, and under the manual's three-node chapter.

use quorumsql_harness::servers::{MariaDb, Postgres};

use crate::hosts::{self, Hosts};
use crate::machine::{PACKAGE, install, on_own_machine, quote, script};
use crate::pages::{Page, repository};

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
    });
}

#[test]
fn the_three_node_chapter_works_from_the_package_as_its_user() {
    on_own_machine(|workspace| {
        let ([source, replica], primary) = (MariaDb::replicated(), Postgres::start(&[]));
        let _created = source.root("CREATE USER app@'%' IDENTIFIED BY 'app-password'");
        let _created = primary.root("postgres", "CREATE ROLE app LOGIN PASSWORD 'app-password'");
        replica.catch_up(&source);
        let standby = primary.standby();
        workspace.shell(&format!("{}; dpkg-deb --control {PACKAGE}", install()));

        let databases = [(source.port, primary.port), (replica.port, standby.port)];
        let hosts = Hosts::start(workspace, databases);
        // The hosts share /usr, and each gets its own directories from the package.
        let configure = "rmdir /run/quorumsql /var/log/quorumsql; DEBIAN/postinst configure";
        for host in ["node1", "node2", "node3", "laptop"] {
            hosts.run(host, "the installation", configure);
        }
        let page = Page::read("docs/start/three-nodes.md");
        for block in page.blocks() {
            let command = format!(
                "setpriv --reuid quorumsql --regid quorumsql --init-groups env HOME=/var/lib/quorumsql bash -exc {}",
                quote(&block.script(r#""$(cat /etc/quorumsql/admin-password)""#))
            );
            for host in hosts::named_in(block.first_line()) {
                hosts.run(host, &page.name, &command);
            }
        }
        let is_installed_one = "process=/proc/$(cat /run/quorumsql/quorumsql.pid)
            [ $(stat -c %U $process) = quorumsql ]; [ $(readlink $process/exe) = /usr/bin/quorumsql ]";
        hosts.run("node3", "the final check", is_installed_one);
    });
}
