//! OpenLDAP's server, with one person.

use std::fs;

use tempfile::TempDir;

use super::{directory, start_listener};
use crate::installed::debian_path;
use crate::process::{Process, free_port, run};

/// A running slapd.
#[derive(Debug)]
pub struct Slapd {
    port: u16,
    /// The process.
    pub process: Process,
    _dir: TempDir,
}

impl Slapd {
    /// Starts a directory in which `user` has `password`.
    ///
    /// # Panics
    /// When slapd is not installed.
    #[must_use]
    pub fn start(user: &str, password: &str) -> Self {
        let dir = directory("slapd");
        let port = free_port();
        let base = dir.path().display();
        let config = format!("{base}/slapd.conf");
        let entries = format!("{base}/entries");
        let schemas = debian_path("/etc/ldap/schema");
        let settings = format!(
            "include {schemas}/core.schema\ninclude {schemas}/cosine.schema\n\
             database ldif\nsuffix o=test\ndirectory {base}\n"
        );
        let people = format!(
            "dn: o=test\nobjectClass: organization\no: test\n\n\
             dn: uid={user},o=test\nobjectClass: account\nobjectClass: simpleSecurityObject\n\
             uid: {user}\nuserPassword: {password}\n"
        );
        fs::write(&config, settings).expect("the directory is ours");
        fs::write(&entries, people).expect("the directory is ours");
        let _added = run(&["slapadd", "-f", &config, "-l", &entries]);
        let url = format!("ldap://127.0.0.1:{port}/");
        let argv = ["slapd", "-d", "0", "-f", &config, "-h", &url];
        let process = start_listener(&argv, None, &dir, port);
        Self {
            port,
            process,
            _dir: dir,
        }
    }

    /// The method and options for a line of `pg_hba.conf`.
    #[must_use]
    pub fn hba_method(&self) -> String {
        let server = format!("ldapserver=127.0.0.1 ldapport={}", self.port);
        format!(r#"ldap {server} ldapprefix="uid=" ldapsuffix=",o=test""#)
    }
}
