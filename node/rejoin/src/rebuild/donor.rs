//! Asks the donor of a MySQL clone about everything that the clone plugin would notice too late, or
//! not at all. The sources are "Cloning Remote Data" and "Clone Plugin Limitations" in the manual.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, SslOpts};
use quorumsql_config::ServerAddress;
use quorumsql_host::process::control_runtime;

use super::CloneAccount;
use super::options::Options;

/// The time limit of all questions together. A server with many tables lists them slowly.
const ANSWER_TIME: Duration = Duration::from_secs(300);
/// The size of a new instance without its redo log.
const INSTANCE_BYTES: u64 = 100 << 20;
const DEFAULT_SYSTEM_FILES: &str = "ibdata1:12M:autoextend";

const HAS_GRANTS: &str = "SELECT count(*) = 3 FROM information_schema.user_privileges \
    WHERE replace(grantee, '''', '') = current_user() \
    AND privilege_type IN ('BACKUP_ADMIN', 'PROCESS', 'SELECT')";
const HAS_PLUGIN: &str = "SELECT count(*) > 0 FROM information_schema.plugins \
    WHERE plugin_name = 'clone' AND plugin_status = 'ACTIVE'";
/// Finds a table that a clone would leave empty, because only InnoDB's data is cloned.
const OTHER_ENGINE: &str = "SELECT concat(table_schema, '.', table_name) \
    FROM information_schema.tables WHERE table_schema <> 'mysql' \
    AND engine NOT IN ('InnoDB', 'MEMORY', 'BLACKHOLE', 'FEDERATED', 'PERFORMANCE_SCHEMA') LIMIT 1";
const KNOWS_ZONE: &str = "SELECT convert_tz('2000-01-01 12:00:00', '+00:00', ?) IS NOT NULL";
const SIZE: &str = "SELECT CAST(sum(file_size) /*!80030 + @@innodb_redo_log_capacity */ AS UNSIGNED) \
    FROM information_schema.innodb_tablespaces";

/// The variables that the clone compares, and that have no bearing on the files (`all_configs` in
/// `plugin/clone/src/clone_server.cc`).
const CHARACTER_SETS: [&str; 3] = [
    "character_set_server",
    "collation_server",
    "character_set_filesystem",
];

/// A writer whose clone would be complete, and would start with this server's options.
pub(crate) struct Donor<'a> {
    pub(super) address: ServerAddress,
    pub(super) account: &'a CloneAccount,
    /// The room that a clone needs.
    pub(super) bytes: u64,
    /// The arguments that give a recipient the donor's [`CHARACTER_SETS`]. The server's option files
    /// cannot tell these values, because `SET PERSIST` may have made them.
    pub(super) character_sets: Vec<String>,
}

impl<'a> Donor<'a> {
    /// `options` are those of the server that is rebuilt.
    pub(crate) fn inspect(
        address: &ServerAddress,
        account: &'a CloneAccount,
        options: &Options,
    ) -> anyhow::Result<Self> {
        let inspection = async {
            // `scan_donor_list` in `clone_plugin.cc` takes the first colon for the port's.
            ensure!(
                !address.host.contains(':'),
                "MySQL's clone takes no IPv6 address. To do: list the primary by a host name, or give [rebuild] a `command`"
            );
            let mut connection = Conn::new(login(address, account)).await?;
            require_complete_clone(&mut connection, account).await?;
            require_fitting_options(&mut connection, options).await?;
            let mut character_sets = Vec::new();
            for name in CHARACTER_SETS {
                let value = variable(&mut connection, name).await?;
                character_sets.push(format!("--{name}={value}"));
            }
            let size: Option<u64> = connection.query_first(SIZE).await?;
            connection.disconnect().await?;
            Ok(Self {
                address: address.clone(),
                account,
                bytes: size.unwrap_or(0) + INSTANCE_BYTES,
                character_sets,
            })
        };
        control_runtime()?
            .block_on(async { tokio::time::timeout(ANSWER_TIME, inspection).await? })
            .with_context(|| format!("cannot clone {address}"))
    }
}

fn login(address: &ServerAddress, account: &CloneAccount) -> OptsBuilder {
    let tls = match &account.ca {
        Some(ca) => SslOpts::default().with_root_certs(vec![ca.clone().into()]),
        None => SslOpts::default().with_danger_accept_invalid_certs(true),
    };
    OptsBuilder::default()
        .ip_or_hostname(&*address.host)
        .tcp_port(address.port)
        .prefer_socket(false)
        .user(Some(&account.user))
        .pass(Some(&account.password))
        .ssl_opts(tls)
}

async fn variable(connection: &mut Conn, name: &str) -> anyhow::Result<String> {
    let value = connection.query_first(format!("SELECT @@global.{name}"));
    value.await?.with_context(|| format!("{name} has no value"))
}

async fn require_complete_clone(
    connection: &mut Conn,
    account: &CloneAccount,
) -> anyhow::Result<()> {
    ensure!(
        connection.query_first(HAS_GRANTS).await? == Some(true),
        "grant BACKUP_ADMIN, PROCESS and SELECT ON *.* to {}",
        account.user
    );
    ensure!(
        connection.query_first(HAS_PLUGIN).await? == Some(true),
        "run there: INSTALL PLUGIN clone SONAME 'mysql_clone.so'"
    );
    if let Some(table) = connection.query_first::<String, _>(OTHER_ENGINE).await? {
        bail!(
            "a clone would leave {table} empty: convert it to InnoDB, or give [rebuild] a `command`"
        );
    }
    Ok(())
}

/// Checks the options that must fit the donor's data, and that the trial of a clone does not reach.
async fn require_fitting_options(connection: &mut Conn, options: &Options) -> anyhow::Result<()> {
    // A server does not start with a zone that its tables lack ("MySQL Server Time Zone Support").
    if let Some(zone) = options.value("default_time_zone") {
        ensure!(
            connection.exec_first(KNOWS_ZONE, (zone,)).await? == Some(true),
            "the copy would not start, because the primary's time zone tables lack this server's default-time-zone {zone}. To do: load them there with mysql_tzinfo_to_sql"
        );
    }

    // Nor does it start with another value than at the initialisation of its data ("Identifier Case
    // Sensitivity").
    let donors_case = variable(connection, "lower_case_table_names").await?;
    let own_case = match options.get("lower_case_table_names") {
        Some(option) => option.value.as_deref().unwrap_or("1"),
        None => "0",
    };
    ensure!(
        own_case == donors_case,
        "the copy would not start with this server's lower_case_table_names = {own_case}. To do: set the primary's value, {donors_case}"
    );

    let donors_files = variable(connection, "innodb_data_file_path").await?;
    let own_files = options.value("innodb_data_file_path");
    ensure!(
        takes_system_files(own_files.unwrap_or(DEFAULT_SYSTEM_FILES), &donors_files),
        "this server's innodb_data_file_path does not fit the primary's files. To do: set the primary's value, {donors_files}"
    );
    Ok(())
}

/// Whether a recipient with the `innodb_data_file_path` `own` accepts the donor's system tablespace.
/// The files must agree in number, and in size unless the recipient's file has `autoextend`
/// (`storage/innobase/clone/clone0apply.cc`).
fn takes_system_files(own: &str, donors: &str) -> bool {
    let own: Vec<_> = own.split_terminator(';').collect();
    let donors: Vec<_> = donors.split_terminator(';').collect();
    let fits = |(own, donors): (&&str, &&str)| {
        own.contains(":autoextend") || file_size(own) == file_size(donors)
    };
    own.len() == donors.len() && own.iter().zip(&donors).all(fits)
}

/// The bytes of a file such as `ibdata1:12M:autoextend`.
fn file_size(file: &str) -> Option<u64> {
    let size = file.split(':').nth(1)?;
    let digits = size.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match &*size[digits.len()..].to_ascii_uppercase() {
        "K" => 1 << 10,
        "M" => 1 << 20,
        "G" => 1 << 30,
        _ => 1,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_files_must_agree_in_number_and_in_fixed_sizes() {
        for (own, donors, fits) in [
            (DEFAULT_SYSTEM_FILES, "ibdata1:1G:autoextend", true),
            ("a:1024m;b:12M:autoextend", "c:1G;d:50M:autoextend", true),
            ("a:2G;b:12M:autoextend", "a:1G;b:12M:autoextend", false),
            (DEFAULT_SYSTEM_FILES, "a:12M;b:12M:autoextend", false),
        ] {
            assert_eq!(takes_system_files(own, donors), fits, "{own} {donors}");
        }
    }

    #[test]
    fn an_ipv6_address_is_refused_with_its_remedy() {
        let address = crate::source::parse_address("::1:3306").unwrap();
        let account = CloneAccount {
            user: "cloner".into(),
            password: String::new(),
            ca: None,
        };
        let refusal = Donor::inspect(&address, &account, &Options::of_line("")).err();
        assert!(format!("{:#}", refusal.unwrap()).contains("by a host name"));
    }
}
