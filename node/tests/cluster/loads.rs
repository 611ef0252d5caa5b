//! A LOAD that is acknowledged takes effect: the leader refuses what does not fit together, and what a laxer build has stored holds
//! nothing else back.

use std::sync::Arc;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::PATIENCE;
use quorumsql_host::config::{LogStore, NodeConfig};
use quorumsql_raft::{Consensus, LogStoreKind, RaftOptions, Timings};
use quorumsql_store::command::{
    AcceptAll, Channel, EditConflicts, Layer, LayerCopy, Op, Origin, Outcome, Request, RequestId,
    random_id,
};

use super::support::{
    MYSQL, PGSQL, admin, eventually, execute, mysql, one, pgsql, refusal_of, run, text, try_mysql,
    try_pgsql,
};

const PROTOCOLS: [&str; 2] = ["mysql", "pgsql"];

fn look_around(protocol: &str, rule_id: u32) -> String {
    format!(
        "INSERT INTO {protocol}_query_rules (rule_id, active, match_pattern, error_msg, apply) \
         VALUES ({rule_id}, 1, 'secret(?!_ok)', 'blocked by the rule', 1)"
    )
}

async fn assert_refused(conn: &mut Conn, sql: &str, parts: &[&str]) {
    let refusal = refusal_of(conn, sql).await;
    assert!(
        parts.iter().all(|part| refusal.contains(part)),
        "{sql}: {refusal}"
    );
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_and_an_engine_that_forbids_it_are_refused_on_every_path() {
    let demo = Demo::start(1, &[]);
    let conn = &mut admin(&demo.host(1)).await;
    for name in PROTOCOLS {
        let variable = format!("{name}-query_processor_regex");
        let conflict = [&*format!("{name}_query_rules rule_id 801"), &*variable];
        let load_rules = &*format!("LOAD {name} QUERY RULES TO RUNTIME");
        let load_variables = &*format!("LOAD {name} VARIABLES TO RUNTIME");
        let set = |value| format!("SET {variable} = {value}");
        let set_node = |value| format!("SET NODE 1 {variable} = {value}");

        execute(conn, &[&set(2), &look_around(name, 801)]).await;
        assert_refused(conn, "LOAD ALL TO RUNTIME", &conflict).await;
        execute(conn, &[load_variables]).await;
        assert_refused(conn, &format!("{load_rules} FORCE"), &conflict).await;
        let strict = one(conn, "SHOW CONFIG HISTORY LIMIT 1").await;

        execute(conn, &[&set(1), load_variables, &set_node("2")]).await;
        assert_refused(conn, load_rules, &["rule_id 801", "on node 1"]).await;

        // The rules are valid at the LOAD, but no longer at the COMMIT.
        let other = &mut admin(&demo.host(1)).await;
        execute(conn, &[&set_node("DEFAULT"), "BEGIN", load_rules]).await;
        execute(other, &[&set_node("2")]).await;
        assert_refused(conn, "COMMIT", &conflict).await;

        execute(conn, &[&set_node("DEFAULT"), load_rules, &set(2)]).await;
        assert_refused(conn, load_variables, &conflict).await;
        assert_refused(conn, &set_node("2"), &conflict).await;
        let rollback = format!("ROLLBACK CONFIG TO {strict} FOR {name} VARIABLES");
        assert_refused(conn, &rollback, &conflict).await;

        let delete = format!("DELETE FROM {name}_query_rules WHERE rule_id = 801");
        execute(conn, &[&delete, "LOAD ALL TO RUNTIME"]).await;
        for (variable, value) in [
            ("init_connect", "CREATE TEMPORARY TABLE t (a INT)"),
            ("proxy_protocol_networks", "nowhere"),
        ] {
            let sql = format!("SET NODE 1 {name}-{variable} = '{value}'");
            assert_refused(conn, &sql, &[variable]).await;
        }
    }
}

/// Commits `statements` and a LOAD of all modules to the log of a stopped node, unchecked.
#[expect(clippy::disallowed_methods, reason = "the test owns the directory")]
async fn load_as_a_laxer_build(demo: &Demo, statements: Vec<String>) {
    let config = NodeConfig::load(Some(&demo.node_dir(1).join("quorumsql.toml")))
        .expect("the bootstrap file");
    let options = RaftOptions {
        data_dir: config.node.data_dir.clone(),
        name: config.node.name.clone(),
        log_store: match config.raft.log_store {
            LogStore::Sled => LogStoreKind::Sled,
            LogStore::Sqlite => LogStoreKind::Sqlite,
        },
        timings: Timings::default(),
        peer_listen: config.listen.peer.clone(),
        advertise: config.advertise().to_owned(),
        build: "laxer".into(),
        seeds: None,
    };
    let consensus = Consensus::start(options, Arc::new(AcceptAll))
        .await
        .expect("consensus starts");
    eventually("a leader", PATIENCE, async || {
        consensus.status().leader_id.is_some()
    })
    .await;
    let modules = consensus.schema().modules.iter();
    let load = Op::LayerCopy(LayerCopy {
        modules: modules.map(|module| module.name.into()).collect(),
        only: None,
        from: Layer::Memory,
        to: Layer::Runtime,
        if_revision: None,
        dry_run: false,
        force: false,
        comment: String::new(),
        seen: Vec::new(),
        conflicts: EditConflicts::Off,
    });
    let sql = |text| Op::Sql {
        text,
        params: Vec::new(),
        masked: String::new(),
    };
    let client = random_id().expect("an id");
    for (op, seq) in statements.into_iter().map(sql).chain([load]).zip(1..) {
        let request = Request {
            id: RequestId { client, seq },
            origin: Origin {
                actor: "admin".into(),
                channel: Channel::Internal,
                node: 1,
                client_addr: String::new(),
            },
            op,
            timeout: PATIENCE,
        };
        let outcome = consensus.submit(request).await;
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }
    consensus.shutdown().await;
}

/// The error of a login and a statement; empty if both succeed. A user's password is its name.
async fn error_of(host: &str, protocol: &str, user: &str, sql: &str) -> String {
    if protocol == "mysql" {
        let answer = async {
            try_mysql(host, MYSQL, user, user, Some("demo"))
                .await?
                .query_drop(sql)
                .await
        };
        answer.await.err().map(|error| error.to_string())
    } else {
        let answer = async {
            try_pgsql(host, PGSQL, user, "demo")
                .await?
                .simple_query(sql)
                .await
        };
        answer.await.err().map(|error| format!("{error:?}"))
    }
    .unwrap_or_default()
}

async fn is_locked_out(host: &str, protocol: &str, user: &str) -> bool {
    let error = error_of(host, protocol, user, "SELECT 1").await;
    error.contains("Access denied") || error.contains("authentication failed")
}

async fn critical_causes(conn: &mut Conn) -> String {
    let sql = "SELECT cause FROM stats_problems WHERE severity = 'critical' AND name = 'config_not_in_force'";
    text(conn, sql).await.concat().concat()
}

#[test]
fn stored_rows_that_cannot_be_built_open_nothing_and_hold_nothing_back() {
    let mut demo = Demo::start(1, &[]);
    demo.kill(1);
    let stored = PROTOCOLS.into_iter().flat_map(|name| {
        [
            format!("UPDATE global_variables SET variable_value = '2' WHERE variable_name = '{name}-query_processor_regex'"),
            format!("DELETE FROM {name}_query_rules"),
            look_around(name, 801),
            format!("INSERT INTO {name}_query_rules (rule_id, active, username, match_digest) VALUES (802, 1, 'guarded', '(')"),
            format!(
                r#"INSERT INTO {name}_users (username, password, default_hostgroup, attributes) VALUES
                   ('leaves', 'leaves', 10, '{{"backend_user": "demo"}}'), ('guarded', 'guarded', 10, '{{"backend_user": "demo"}}'),
                   ('broken', 'broken', 10, '{{"backend_user": "demo", "sharing": 7}}')"#
            ),
            format!("INSERT INTO {name}_firewall_whitelist_users (active, username, client_address, mode, comment) \
                     VALUES (1, 'demo', '', 'OFF', ''), (1, 'demo', '127.%', 'PROTECTING', '')"),
        ]
    });
    let of_mcp =
        "INSERT INTO mcp_query_rules (rule_id, active, match_pattern) VALUES (804, 1, 'a(?!b)')";
    run(load_as_a_laxer_build(
        &demo,
        stored.chain([of_mcp.into()]).collect(),
    ));
    demo.restart(1);
    run(async {
        let host = &demo.host(1);
        let conn = &mut admin(host).await;
        let rows = [
            "mysql_users (broken)",
            "mysql_query_rules rule_id 802",
            "mcp_query_rules rule_id 804",
            "mysql_firewall_whitelist_users (demo, 127.%)",
        ];
        eventually("a problem that names the rows", PATIENCE, async || {
            let causes = critical_causes(conn).await;
            rows.iter().all(|row| causes.contains(row))
        })
        .await;
        for name in PROTOCOLS {
            let error = async |user, sql| error_of(host, name, user, sql).await;
            let load = |module| format!("LOAD {name} {module} TO RUNTIME");
            assert_eq!(error("demo", "SELECT 'secret_ok'").await, "");
            assert!(
                error("demo", "SELECT 'secret'")
                    .await
                    .contains("blocked by the rule")
            );
            assert!(error("guarded", "SELECT 1").await.contains("is invalid"));
            assert!(is_locked_out(host, name, "broken").await);

            assert_eq!(error("leaves", "SELECT 1").await, "");
            let delete = format!("DELETE FROM {name}_users WHERE username = 'leaves'");
            execute(conn, &[&delete, &load("USERS")]).await;
            let warnings = text(conn, "SHOW WARNINGS").await.concat().concat();
            assert!(warnings.contains("_users (broken)"), "{warnings}");
            assert!(is_locked_out(host, name, "leaves").await);

            // A stored fault does not hide a new one.
            execute(conn, &[&look_around(name, 803)]).await;
            assert_refused(conn, &load("QUERY RULES"), &["rule_id 803"]).await;

            let firewall = format!("SET {name}-firewall_whitelist_enabled = true");
            execute(conn, &[&firewall, &load("VARIABLES")]).await;
            assert!(error("demo", "SELECT 1").await.contains("Firewall"));

            for (module, table, rows) in [
                ("QUERY RULES", "query_rules", "rule_id > 801"),
                ("USERS", "users", "username = 'broken'"),
                (
                    "FIREWALL",
                    "firewall_whitelist_users",
                    "client_address != ''",
                ),
            ] {
                execute(
                    conn,
                    &[
                        &format!("DELETE FROM {name}_{table} WHERE {rows}"),
                        &load(module),
                    ],
                )
                .await;
            }
        }
        execute(
            conn,
            &[
                "DELETE FROM mcp_query_rules",
                "LOAD MCP QUERY RULES TO RUNTIME FORCE",
            ],
        )
        .await;
        assert_eq!(one(&mut mysql(host).await, "SELECT 40 + 2").await, "42");
        pgsql(host)
            .await
            .simple_query("SELECT 1")
            .await
            .expect("the firewall is off for this user");
        eventually("the problem to end", PATIENCE, async || {
            critical_causes(conn).await.is_empty()
        })
        .await;
    });
}
