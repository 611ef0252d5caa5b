//! Programs that configure ProxySQL, on three nodes: each works on one node, and another one is checked.

mod psql;
mod pxc_handler;
mod scheduler;
mod shells;

use std::process::Command;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::process::python_program;

use super::support::{admin, execute, mysql, one, pg_one, pgsql, text};
use crate::support::shows;

/// Three nodes on which a busy machine causes neither an election nor a timeout: these tools do not repeat a statement.
fn patient_cluster(environment: &[(&str, &str)]) -> Demo {
    let demo = Demo::start_with(3, &[], &[&PATIENT[..], environment].concat());
    let settings = [
        "SET admin-force_empty_load = 'admin'",
        "SET admin-write_timeout_ms = 60000",
        "SET admin-read_timeout_ms = 10000",
        "LOAD ADMIN VARIABLES TO RUNTIME WAIT ALL 60000",
    ];
    demo.admin(1, &settings.join("; "));
    demo
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_configure_one_node_and_the_others_follow() {
    let demo = patient_cluster(&[]);
    step!(shells::mysql_9(&demo.host(3)));
    step!(ansible_modules(&demo));
    step!(proxysql_admin(&demo).await);
    step!(pxc_handler::one_of_three_takes_the_lock(&demo).await);
    step!(pxc_handler::moves_a_writer(&demo).await);
    step!(fast_routes_are_in_force(&demo).await);
}

fn ansible_modules(demo: &Demo) {
    python(
        include_str!("ansible_modules.py"),
        &[&demo.host(2), &demo.host(3)],
    );
}

/// The output of a client that must succeed.
fn output(argv: &[&str]) -> String {
    let output = Command::new(argv[0])
        .args(&argv[1..])
        .envs([("PGPASSWORD", "admin"), ("MYSQL_PWD", "admin")])
        .output()
        .expect("it runs");
    assert!(
        output.status.success(),
        "{:?}: {}",
        argv.last(),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn python(script: &str, arguments: &[&str]) {
    let python = python_program();
    output(&[&[&python, "-c", script], arguments].concat());
}

/// The kinds of statements of `--enable`, `--syncusers`, `--is-enabled` and `--disable`, each on a new connection as the script sends them.
async fn proxysql_admin(demo: &Demo) {
    let host = demo.host(3);
    let mut other = admin(&demo.host(1)).await;
    let send = |sql: &str| {
        output(&[
            "mariadb",
            "--no-defaults",
            "-h",
            &host,
            "-P6032",
            "-uadmin",
            "-BN",
            "-e",
            sql,
        ])
    };
    let change = |module: &str, statements: &[&str]| {
        send(&format!("SAVE {module} FROM RUNTIME"));
        statements.iter().for_each(|sql| drop(send(sql)));
        send(&format!("LOAD {module} TO RUNTIME"));
        send(&format!("SAVE {module} TO DISK;"));
    };
    assert_eq!(
        send(
            "SELECT COUNT(*) FROM runtime_scheduler WHERE active=1 AND filename LIKE '%pxc_scheduler_handler'"
        ),
        "0\n"
    );
    change(
        "ADMIN VARIABLES",
        &[
            "SET admin-checksum_mysql_servers = 'false'",
            "SET admin-cluster_username = '';",
        ],
    );
    change(
        "MYSQL VARIABLES",
        &["SET mysql-monitor_galera_healthcheck_interval = 3000"],
    );
    change(
        "MYSQL USERS",
        &[
            "INSERT INTO mysql_users (username, password, active, default_hostgroup) VALUES ('pxc', UNHEX('2A41'), 1, 50)",
        ],
    );
    change(
        "MYSQL QUERY RULES",
        &[
            "INSERT INTO mysql_query_rules (username,destination_hostgroup,active,apply) VALUES ('pxc',50,1,1)",
        ],
    );
    let server = "INSERT INTO mysql_servers (hostname,hostgroup_id,port,weight) VALUES ('127.0.0.1',50,1,1000);";
    change(
        "MYSQL SERVERS",
        &[
            server,
            "INSERT INTO mysql_galera_hostgroups VALUES (50, 52, 51, 53, 1, 1, 2, 100, NULL)",
        ],
    );
    let enabled = "SELECT active FROM runtime_mysql_galera_hostgroups WHERE writer_hostgroup = 50";
    let password =
        "SELECT HEX(password) FROM runtime_mysql_users WHERE password!='' AND default_hostgroup=50";
    shows(&mut other, enabled, "1").await;
    shows(&mut other, password, "2A41").await;

    change(
        "MYSQL USERS",
        &["DELETE FROM mysql_users WHERE default_hostgroup in (50,51,52,53);"],
    );
    let rules = ["", "_fast_routing"].map(|end| {
        format!("DELETE FROM mysql_query_rules{end} WHERE destination_hostgroup in (50,51)")
    });
    change("MYSQL QUERY RULES", &[&rules[0], &rules[1]]);
    change(
        "MYSQL SERVERS",
        &[
            "DELETE FROM mysql_servers WHERE hostgroup_id in (50,51,52,53)",
            "DELETE FROM mysql_galera_hostgroups",
        ],
    );
    shows(&mut other, enabled, "").await;
    shows(&mut other, password, "").await;
}

/// Without rules, the user's statements would go to hostgroup 10.
async fn fast_routes_are_in_force(demo: &Demo) {
    let mut conn = admin(&demo.host(1)).await;
    let mut other = admin(&demo.host(2)).await;
    for protocol in ["mysql", "pgsql"] {
        let route = format!(
            "INSERT INTO {protocol}_query_rules_fast_routing VALUES ('demo', 'demo', 0, 20, '')"
        );
        let load = format!("LOAD {protocol} QUERY RULES TO RUNTIME WAIT ALL 60000");
        execute(
            &mut conn,
            &[
                &format!("DELETE FROM {protocol}_query_rules"),
                &route,
                &load,
            ],
        )
        .await;
    }
    assert_eq!(
        one(&mut mysql(&demo.host(2)).await, "SELECT 47 AS routed").await,
        "47"
    );
    assert_eq!(
        pg_one(&pgsql(&demo.host(2)).await, "SELECT 47 AS routed").await,
        "47"
    );
    for protocol in ["mysql", "pgsql"] {
        shows(&mut other, &format!("SELECT hostgroup FROM stats_{protocol}_query_digest WHERE digest_text LIKE '%routed'"), "20").await;
    }
    let steps = text(
        &mut other,
        "EXPLAIN RULES 'SELECT 1' USER 'demo' SCHEMA 'demo'",
    )
    .await
    .concat()
    .join("|");
    assert!(steps.contains("fast_routing|NULL|applied|user 'demo', schema 'demo', flagIN 0|destination_hostgroup=20"), "{steps}");
}
