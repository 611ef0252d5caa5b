//! Applications that only `./deploy/test --long` installs.

use std::fs;

use quorumsql_harness::installed::debian_path;
use tempfile::TempDir;

use super::{MYSQL, PGSQL, Site, node_js, program};

#[test]
fn mediawiki_is_installed_and_edited() {
    let site = Site::start();
    let scripts = debian_path("/usr/share/mediawiki/maintenance");
    for (kind, port) in [("mysql", MYSQL), ("postgres", PGSQL)] {
        let folder = TempDir::with_prefix("quorumsql-wiki-").expect("a temporary directory");
        let path = |name: &str| folder.path().join(name).display().to_string();
        // Only the PostgreSQL driver reads `--dbport`.
        let host = site.demo.host(2);
        let server = if kind == "mysql" {
            format!("{host}:{port}")
        } else {
            host
        };
        program(&[
            "php",
            &format!("{scripts}/install.php"),
            &format!("--confpath={}", path("")),
            &format!("--dbtype={kind}"),
            &format!("--dbserver={server}"),
            &format!("--dbport={port}"),
            "--dbname=wiki",
            "--dbuser=demo",
            "--dbpass=demo",
            "--pass=a-password-for-the-test",
            "Wiki",
            "Admin",
        ]);
        // The editor is another session, so `session` consistency does not show it the installation.
        site.replica.catch_up(&site.source);
        site.standby.catch_up(&site.primary);
        let settings = format!("--conf={}", path("LocalSettings.php"));
        fs::write(path("text"), "The first edit.").expect("the directory is ours");
        let edit = format!(
            "php {scripts}/edit.php {settings} -u Admin Notes < {}",
            path("text")
        );
        program(&["sh", "-c", &edit]);
        let pages = "page WHERE page_title = 'Notes' AND page_len = 15";
        let stored = if kind == "mysql" {
            site.source
                .root(&format!("SELECT COUNT(*) FROM wiki.{pages}"))
        } else {
            site.primary
                .root("wiki", &format!("SELECT COUNT(*) FROM mediawiki.{pages}"))
        };
        assert_eq!(stored.trim(), "1", "{kind}");
    }
}

#[test]
fn graphile_worker_starts_and_runs_its_jobs() {
    let site = Site::start();
    let arguments = [&*site.demo.host(3), PGSQL];
    let done = node_js("QUORUMSQL_GRAPHILE_MODULES", "graphile/jobs.js", &arguments);
    assert_eq!(done, "1 2 3");
}
