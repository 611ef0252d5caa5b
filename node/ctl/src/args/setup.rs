//! The arguments of `ctl setup`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

const HELP: &str = "\
Examples:
  quorumsql ctl setup postgresql://app@db1/shop --dba-user postgres
  QUORUMSQL_APP_PASSWORD=... quorumsql ctl setup --pgsql db1,db2 --user app --split

Every node checks the logins, grants, pg_hba.conf and replication. If something is missing, setup
prints the SQL or the line that fixes it, changes nothing, and exits with 8: fix it, and run the
same command again. Otherwise it applies its plan as one revision; only on a terminal does it ask
first. Run it again to add a server or a user. Setup changes a database server only with
--dba-user; after --managed, the cluster changes the servers' replication settings.

The application's password comes from --password-file, else the URL, else QUORUMSQL_APP_PASSWORD,
else the cluster if that has the user, else PGPASSWORD or MYSQL_PWD, else a prompt.
The monitor's password comes from --monitor-password-file, else QUORUMSQL_MONITOR_PASSWORD, else
the cluster. If the account is missing, the printed SQL creates it with a generated password.
So it is with --executor-password-file and QUORUMSQL_EXECUTOR_PASSWORD for the account of --managed.";

/// `ctl setup`
#[derive(Args, Debug)]
#[command(after_help = HELP, group(ArgGroup::new("protocol").required(true)))]
pub struct SetupArgs {
    /// The application's connection URL: `postgresql://USER@HOST,HOST/DATABASE` or `mysql://...`.
    #[arg(group = "protocol", value_name = "URL")]
    pub(crate) url: Option<String>,
    /// PostgreSQL servers: a primary and its standbys, in any order [default port: 5432].
    #[arg(long, group = "protocol", value_name = "HOST[:PORT],...", value_delimiter = ',', num_args = 1..)]
    pub(crate) pgsql: Vec<String>,
    /// MySQL or MariaDB servers: a primary and its replicas, a Galera cluster or a replication group [default port: 3306].
    #[arg(long, group = "protocol", value_name = "HOST[:PORT],...", value_delimiter = ',', num_args = 1..)]
    pub(crate) mysql: Vec<String>,
    /// The application's account on the database servers [default: the URL's].
    #[arg(long = "user", value_name = "NAME")]
    pub(crate) app_user: Option<String>,
    /// File with the application's password; else QUORUMSQL_APP_PASSWORD.
    #[arg(long = "password-file", value_name = "FILE")]
    pub(crate) app_password_file: Option<PathBuf>,
    /// The application's database [default: one that the user can connect to].
    #[arg(long, value_name = "NAME")]
    pub(crate) database: Option<String>,
    /// Sends the user's reads to the replicas, such that each sees all earlier writes.
    #[arg(long)]
    pub(crate) split: bool,
    /// What a read on a replica must see: all writes, or its own session's [default: the user's own, or strong].
    #[arg(long, value_name = "LEVEL", requires = "split", value_parser = ["strong", "session"])]
    pub(crate) read_consistency: Option<String>,
    /// The account for health checks [default: the cluster's, at first `monitor`].
    #[arg(long, value_name = "NAME")]
    pub(crate) monitor_user: Option<String>,
    /// File with the monitor's password; else QUORUMSQL_MONITOR_PASSWORD.
    #[arg(long, value_name = "FILE")]
    pub(crate) monitor_password_file: Option<PathBuf>,
    /// An admin login of the database servers, with which setup creates a missing monitor's account. It is not stored.
    #[arg(long, value_name = "NAME")]
    pub(crate) dba_user: Option<String>,
    /// File with that login's password; else QUORUMSQL_DBA_PASSWORD, else a prompt.
    #[arg(long, value_name = "FILE", requires = "dba_user")]
    pub(crate) dba_password_file: Option<PathBuf>,
    /// Lets the cluster promote a replica when the primary fails. It then controls the servers' replication.
    #[arg(long)]
    pub(crate) managed: bool,
    /// File with the password of the account that promotes; else QUORUMSQL_EXECUTOR_PASSWORD.
    #[arg(long, value_name = "FILE", requires = "managed")]
    pub(crate) executor_password_file: Option<PathBuf>,
    /// Checks and shows the plan; changes nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Does not ask before it applies the plan.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Applies the plan even if a check has failed, provided that the primary is known.
    #[arg(long)]
    pub(crate) force: bool,
    // These two have the ids of the global `--user` and `--password-file`. clap therefore leaves
    // those names to the application here, and passes the values on to `GrpcArgs`.
    /// Admin account of the cluster.
    #[arg(
        id = "user",
        long = "admin-user",
        value_name = "NAME",
        env = "QUORUMSQL_ADMIN_USER",
        default_value = "admin"
    )]
    admin_user: String,
    /// File with the admin account's password; else as for every `ctl` command, such as QUORUMSQL_ADMIN_PASSWORD.
    #[arg(
        id = "password_file",
        long = "admin-password-file",
        value_name = "FILE"
    )]
    admin_password_file: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::{CtlArgs, CtlVerb};

    #[derive(Parser)]
    struct Ctl {
        #[command(flatten)]
        args: CtlArgs,
    }

    #[test]
    fn user_and_password_file_name_the_application_after_the_word_setup() {
        let setup = "setup --pgsql db1,db2 --user app --password-file app.txt";
        for line in [
            format!("ctl --user dba --password-file dba.txt {setup}"),
            format!("ctl {setup} --admin-user dba --admin-password-file dba.txt"),
        ] {
            let CtlArgs { connection, verb } = Ctl::parse_from(line.split(' ')).args;
            let CtlVerb::Setup(setup) = verb else {
                panic!("{verb:?}")
            };
            assert_eq!(
                (&*connection.user, &*setup.app_user.unwrap()),
                ("dba", "app")
            );
            assert_eq!(connection.password_file, Some("dba.txt".into()));
            assert_eq!(setup.app_password_file, Some("app.txt".into()));
            assert_eq!(setup.pgsql, ["db1", "db2"]);
        }
    }
}
