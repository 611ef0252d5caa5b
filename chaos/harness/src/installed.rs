//! The servers that `deploy/test` has unpacked, and the Unix account that runs them.

use std::env;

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

/// Makes [`SERVER_ACCOUNT`] the owner of `path` and of all files below.
pub fn give_to_server(path: &str) {
    let _quiet = run(&["chown", "-R", &format!("{SERVER_ACCOUNT}:"), path]);
}
