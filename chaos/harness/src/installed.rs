//! The servers that `deploy/test` has unpacked, and the Unix account that runs them.

use std::env;
use std::path::Path;

use crate::process::run;

/// The user and group of test servers. Every Debian has this account, and unlike `postgres` or
/// `mysql` it cannot read the machine's own databases.
pub const SERVER_ACCOUNT: &str = "daemon";

/// The place of a file of Debian's server packages, such as `/usr/sbin/mariadbd`. Without
/// `QUORUMSQL_DEBIAN_ROOT`, the machine's own packages are used.
#[must_use]
pub fn debian_path(path: &str) -> String {
    env::var("QUORUMSQL_DEBIAN_ROOT").unwrap_or_default() + path
}

/// The directory of PostgreSQL's programs.
#[must_use]
pub fn postgres_programs() -> String {
    env::var("QUORUMSQL_POSTGRES").unwrap_or_else(|_| debian_path("/usr/lib/postgresql/15/bin"))
}

/// The prefix of a server from conda-forge, such as `mysql-8.4`.
#[must_use]
pub fn conda_prefix(name: &str) -> String {
    let programs = env::var("QUORUMSQL_SITE_PROGRAMS").expect("deploy/test sets the variable");
    format!("{programs}/{name}")
}

/// Whether `deploy/test --server` has chosen this version, such as `mysql-5.7`.
#[must_use]
pub fn is_chosen(name: &str) -> bool {
    env::var("QUORUMSQL_SERVER").is_ok_and(|chosen| chosen == name)
}

/// Whether a server that reports `19.1` or `19rc1`, for example, has the `version` 19.
#[must_use]
pub fn is_of_version(reported: &str, version: &str) -> bool {
    reported
        .strip_prefix(version)
        .is_some_and(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
}

/// Fails if `deploy/test --server` has chosen another version of `product` than the server reports.
pub(crate) fn assert_chosen_version(product: &str, ask_server: impl FnOnce() -> String) {
    let chosen = env::var("QUORUMSQL_SERVER").unwrap_or_default();
    if let Some(version) = chosen.strip_prefix(&format!("{product}-")) {
        let reported = ask_server();
        assert!(
            is_of_version(&reported, version),
            "{chosen} is chosen, but the server is {reported}"
        );
    }
}

/// Makes [`SERVER_ACCOUNT`] the owner of `path` and of all files below.
pub fn give_to_server(path: &str) {
    let _quiet = run(&["chown", "-R", &format!("{SERVER_ACCOUNT}:"), path]);
}

/// The directories of the programs before and after a major upgrade: PostgreSQL 15 and 18. Without
/// conda-forge, both are Debian's one version.
///
/// # Panics
/// Outside the environment of `deploy/test`.
#[must_use]
pub fn upgrade_programs() -> [String; 2] {
    let old = conda_prefix("postgresql-15") + "/bin";
    let old = Some(old).filter(|old| Path::new(old).exists());
    let new = env::var("QUORUMSQL_PGVECTOR").expect("deploy/test installs PostgreSQL");
    [old.unwrap_or_else(|| new.clone()), new]
}
