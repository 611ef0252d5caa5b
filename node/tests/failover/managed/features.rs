//! Other features that depend on the writer: lookups of users, tunnels, the query cache, plan
//! reuse and retrieval.

use quorumsql_harness::process::Process;
use quorumsql_harness::servers::Product;
use tempfile::TempDir;

use super::lab::{Client, Lab};
use super::{returns, switchovers};
use crate::plans::await_reuse;
use crate::support::{LIMIT, MYSQL, eventually};

const CACHED: &str = "SELECT note FROM notes";

/// After a switchover, the former primary of PostgreSQL still runs, with its old roles and rows.
pub(super) async fn features_go_on_after_a_switchover(lab: &mut Lab) {
    configure(lab).await;
    let mut author = lab.client(2).await;
    let mut other = lab.client(2).await;
    author.query("CREATE TABLE notes (note VARCHAR(9))").await;
    author.query("INSERT INTO notes VALUES ('before')").await;
    assert_eq!(author.query(CACHED).await, "before");
    reuse_plan(lab, "before").await;
    create_user(lab, "erin");
    assert_eq!(logins(lab, "erin").await, 3);
    let tunnel = Tunnel::open(lab).await;
    // A tunnel's reader of the log is no replica that confirms.
    lab.wait_protected(&lab.replicas()).await;

    let old = switchovers::switch_over(lab).await;

    tunnel.wait_ended().await;
    drop(Tunnel::open(lab).await);
    create_user(lab, "frank");
    lab[lab.writer].query("DROP USER erin");
    assert_eq!(
        [logins(lab, "erin").await, logins(lab, "frank").await],
        [0, 3]
    );
    assert_eq!(other.query(CACHED).await, "before");
    author.query("UPDATE notes SET note = 'after'").await;
    assert_eq!(author.query(CACHED).await, "after");
    let hits = format!(
        "SELECT Variable_Value FROM stats_{}_global WHERE Variable_Name = 'Query_Cache_count_GET_OK'",
        lab.cluster.protocol
    );
    let before = lab.cluster.ask_node(2, &hits).await;
    // Nothing is cached until the node has read the new primary's stored code.
    eventually("an answer from the cache", LIMIT, async || {
        assert_eq!(other.query(CACHED).await, "after");
        lab.cluster.ask_node(2, &hits).await != before
    })
    .await;
    reuse_plan(lab, "after").await;
    lab.rejoin_after_switchover(old).await;
}

async fn reuse_plan(lab: &Lab, note: &str) {
    if lab.product == Product::Postgres {
        await_reuse(&lab.cluster, "SELECT max(note) FROM notes", note).await;
    }
}

async fn configure(lab: &Lab) {
    let cluster = &lab.cluster;
    let p = lab.cluster.protocol;
    let lookup = match lab.product {
        Product::Postgres => "auth_user = 'demo'",
        _ => "passthrough_auth_enabled = 'true'",
    };
    cluster.set(&[lookup, "auth_cache_ttl_ms = 0"]).await;
    let statements = [
        format!("INSERT INTO {p}_users (username, default_hostgroup) VALUES ('*', 10)"),
        format!(
            "INSERT INTO {p}_users (username, password, default_hostgroup, fast_forward) \
             VALUES ('tunnel', 'tunnel', 10, 1)"
        ),
        format!(
            "INSERT INTO {p}_query_rules (rule_id, active, match_digest, destination_hostgroup, cache_ttl, apply) \
             VALUES (0, 1, '^{CACHED}', 20, 600000, 1)"
        ),
        format!("LOAD {p} USERS TO RUNTIME"),
        format!("LOAD {p} QUERY RULES TO RUNTIME WAIT ALL 60000"),
    ];
    cluster
        .execute(&statements.each_ref().map(String::as_str))
        .await;
    create_user(lab, "tunnel");
}

fn create_user(lab: &Lab, name: &str) {
    lab[lab.writer].query(&match lab.product {
        Product::Postgres => format!("CREATE USER {name} PASSWORD '{name}'"),
        _ => format!("GRANT SELECT ON demo.* TO {name} IDENTIFIED BY '{name}'"),
    });
}

/// How many nodes let a user in.
async fn logins(lab: &Lab, user: &str) -> usize {
    let mut count = 0;
    for &node in &lab.cluster.nodes {
        count += usize::from(lab.try_client(node, user).await.is_ok());
    }
    count
}

/// A tunnel through node 3.
enum Tunnel {
    /// A `fast_forward` session of PostgreSQL.
    Session(Client),
    /// `mariadb-binlog`, with the output directory.
    BinlogReader(Process, TempDir),
}

impl Tunnel {
    /// Returns when the tunnel leads to the writer.
    async fn open(lab: &Lab) -> Self {
        let writer = lab[lab.writer].port().to_string();
        if lab.product == Product::Postgres {
            let mut client = lab.try_client(3, "tunnel").await.expect("a login");
            assert_eq!(client.query("SELECT inet_server_port()").await, writer);
            return Self::Session(client);
        }
        let dir = TempDir::new().expect("a temporary directory");
        let file = lab[lab.writer].query("SHOW MASTER STATUS");
        let line = format!(
            "mariadb-binlog --no-defaults -R -h {} -P {MYSQL} -udemo -pdemo --stop-never {}",
            lab.cluster.demo.host(3),
            file.split('\t').next().unwrap_or_default()
        );
        let argv: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let reader = Process::start("mariadb-binlog", None, &argv, &dir.path().join("log"));
        let server = "SELECT srv_port FROM stats_mysql_processlist WHERE command = 'Binlog Dump'";
        (lab.cluster
            .wait_node(3, server, &writer, |port| port == writer))
        .await;
        Self::BinlogReader(reader, dir)
    }

    async fn wait_ended(self) {
        match self {
            Self::Session(mut client) => assert!(client.try_query("SELECT 1").await.is_err()),
            Self::BinlogReader(mut reader, _dir) => {
                eventually("the reader to end", LIMIT, async || !reader.running()).await;
                let output = reader.output();
                assert!(
                    output.contains("the writer of hostgroup 10 changed"),
                    "{output}"
                );
            }
        }
    }
}

/// `refresh_sec` is an hour, so only the binary log brings changes. Neither the executor's barriers
/// nor the new writer make the source read its table again.
pub(super) async fn retrieval_follows_the_new_writer(lab: &mut Lab) {
    lab[lab.writer].query(
        "CREATE TABLE pages (id INT PRIMARY KEY, body TEXT); INSERT INTO pages VALUES (1, 'one'); \
         GRANT SELECT ON demo.* TO indexer IDENTIFIED BY 'indexer'; GRANT REPLICATION SLAVE ON *.* TO indexer",
    );
    lab.cluster
        .execute(&[
            "INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
             VALUES ('indexer', 'indexer', 'indexer', 'demo')",
            "INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, timeout_ms) \
             VALUES ('pages', 'mysql', 10, 'indexer', 30000)",
            r#"INSERT INTO rag_sources (name, target_id, table_name, pk_column, doc_map_json, watermark_json, refresh_sec)
             VALUES ('pages', 'pages', 'pages', 'id', '{"doc_id": {"format": "pages:{id}"}, "body": {"concat": [{"col": "body"}]}}',
             '{"mode": "binlog"}', 3600)"#,
            "SET genai-rag_enabled = true",
            "LOAD MCP PROFILES TO RUNTIME",
            "LOAD GENAI VARIABLES TO RUNTIME",
            "LOAD RAG TO RUNTIME",
        ])
        .await;
    let documents = "SELECT docs FROM stats_rag_sources WHERE name = 'pages'";
    lab.cluster.wait(documents, "1").await;
    lab[lab.writer].query("INSERT INTO pages VALUES (2, 'two')");
    lab.cluster.wait(documents, "2").await;

    returns::a_former_primary_without_extra_commits_is_attached(lab).await;
    lab[lab.writer].query("INSERT INTO pages VALUES (3, 'three'), (4, 'four')");
    lab.cluster.wait(documents, "4").await;
    lab[lab.writer].query("DELETE FROM pages WHERE id = 1");
    lab.cluster.wait(documents, "3").await;
    let log = lab.cluster.demo.logs(1);
    assert!(!log.contains("reads the whole table again"), "{log}");
}
