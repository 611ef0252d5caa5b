//! The runbook of the upgrade, from the commit of the last closed feature level, while clients write.

use std::process::Command;
use std::thread;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::own_file;
use quorumsql_harness::servers::MariaDb;
use quorumsql_store::tables::newest_level;
use tokio::runtime::{Builder, Runtime};

use super::blocks;
use crate::cluster::{Cluster, HOME, NODES, PASSWORD};
use crate::hosts::named_in;
use crate::ledger::Ledger;
use crate::machine::{PACKAGE, on_own_machine, quote, script};
use crate::pages::{NODES_PAGE, UPGRADE, repository};
use crate::sandbox::is_sandboxed;

/// The level of the commit in `old-package.sh`.
const OLD_LEVEL: u32 = 11;
const CREATE: &str = "CREATE TABLE ledger (id BIGINT PRIMARY KEY)";

/// The hosts of other tests share `/usr`, where one host's upgrade would replace the program of all.
const OWN_USR: &str = "mkdir /run/{root,upper,work}; mount --bind / /run/root
mount -t overlay -o lowerdir=/run/root/usr,upperdir=/run/upper,workdir=/run/work overlay /usr";

const ADD_MARIADB: &str = r#"await sh -c "quorumsql ctl status | grep '3 of 3 voters reachable'"
quorumsql ctl sql -e "INSERT INTO mysql_servers (hostname) VALUES ('db1');
    INSERT INTO mysql_users (username, password) VALUES ('demo', 'demo');
    LOAD MYSQL SERVERS TO RUNTIME; LOAD MYSQL USERS TO RUNTIME""#;

#[test]
fn a_rolling_upgrade_from_the_last_closed_level_loses_no_write() {
    let old_package = old_package();
    on_own_machine(|workspace| {
        let mariadb = MariaDb::start(1, &[]);
        let _created = mariadb.root(&format!("USE demo; {CREATE}"));
        let cluster = Cluster::boot(workspace, mariadb.port, OWN_USR);
        let _created =
            (cluster.primary).root("postgres", &format!("{CREATE}; GRANT ALL ON ledger TO app"));
        cluster.provide(&old_package);
        cluster.form(|| {});
        cluster.run("node1", ADD_MARIADB);
        assert_level(&cluster, OLD_LEVEL);

        cluster.provide(PACKAGE);
        let ledgers = ["MySQL", "PostgreSQL", "ctl"].map(Ledger::new);
        let [mysql, pgsql, config] = &ledgers;
        thread::scope(|scope| {
            let _clients = [
                mysql.start(scope, mysql_client()),
                pgsql.start(scope, pgsql_client()),
                config.start(scope, |id| change_config(&cluster, id)),
            ];
            for block in blocks(NODES_PAGE, UPGRADE) {
                for host in named_in(block.lines().next().expect("a line")) {
                    ledgers.iter().for_each(Ledger::await_writes);
                    cluster.run(host, &block);
                }
            }
            ledgers.iter().for_each(Ledger::await_writes);
        });

        assert_level(&cluster, newest_level());
        assert!(
            mysql.has_errors() && pgsql.has_errors(),
            "no restart was felt"
        );
        mysql.assert_stored(&mariadb.root("SELECT id FROM demo.ledger"));
        pgsql.assert_stored(&cluster.primary.root("postgres", "SELECT id FROM ledger"));
        for node in NODES {
            let select = "/* linearizable */ SELECT rule_id FROM runtime_mysql_query_rules";
            cluster.run(node, &format!("quorumsql ctl sql -e '{select}' > rules"));
            config.assert_stored(&own_file::read_to_string(format!("{HOME}/rules")).expect("rows"));
        }
    });
}

/// Builds the old package, and returns a pattern for it. The sandbox could download no crate.
fn old_package() -> String {
    let directory = repository().join("target/old-package");
    if !is_sandboxed() {
        let built = Command::new("bash")
            .args(["-ec", &script("old-package"), "old-package"])
            .arg(&directory)
            .current_dir(repository())
            .status();
        assert!(built.expect("bash").success(), "no old package");
    }
    let directory = quote(&directory.display().to_string());
    format!("{directory}/packages/quorumsql_*.deb")
}

fn assert_level(cluster: &Cluster<'_>, level: u32) {
    let check = format!("quorumsql ctl upgrade status | grep 'cluster has feature level {level}'");
    for node in NODES {
        cluster.run(node, &format!("await sh -c {}", quote(&check)));
    }
}

/// The node to which a client connects for write `id`, at its start or after an error.
fn address(id: u64) -> String {
    format!("10.0.0.{}", id % 3 + 1)
}

fn runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime")
}

fn mysql_client() -> impl FnMut(u64) -> Result<(), String> + Send {
    let runtime = runtime();
    let mut kept = None;
    move |id| {
        let write = async {
            // By default the driver changes to the server's own Unix socket, which bypasses the nodes.
            let host = address(id);
            let url = format!("mysql://demo:demo@{host}:6033/demo?prefer_socket=false");
            let mut connection = match kept.take() {
                Some(connection) => connection,
                None => mysql_async::Conn::from_url(url).await?,
            };
            let insert = format!("INSERT INTO ledger VALUES ({id})");
            connection.query_drop(insert).await?;
            kept = Some(connection);
            mysql_async::Result::Ok(())
        };
        runtime.block_on(write).map_err(|error| error.to_string())
    }
}

fn pgsql_client() -> impl FnMut(u64) -> Result<(), String> + Send {
    let runtime = runtime();
    let mut kept = None;
    move |id| {
        let write = async {
            let url = format!("postgres://app:{PASSWORD}@{}:6133/postgres", address(id));
            let client = match kept.take() {
                Some(client) => client,
                None => pgsql_login(&url).await?,
            };
            let insert = format!("INSERT INTO ledger VALUES ({id})");
            client.batch_execute(&insert).await?;
            kept = Some(client);
            Ok::<_, tokio_postgres::Error>(())
        };
        runtime
            .block_on(write)
            .map_err(|error| format!("{error:?}"))
    }
}

/// Goes through the nodes in turn, so each build forwards changes to a leader of the other.
fn change_config(cluster: &Cluster<'_>, id: u64) -> Result<(), String> {
    let node = NODES[usize::try_from(id % 3).expect("an index")];
    let change = format!(
        "BEGIN; INSERT INTO mysql_query_rules (rule_id, active, match_digest) VALUES ({id}, 1, 'none'); \
         LOAD MYSQL QUERY RULES TO RUNTIME; COMMIT"
    );
    let done = cluster.try_run(node, &format!("quorumsql ctl sql -e {}", quote(&change)));
    done.map_err(|output| output.lines().last().unwrap_or_default().to_owned())
}
