//! Reflection, Watch, Sql, and who may see what.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Cluster, assert_has, output};

pub(super) fn grpcurl_calls_every_method(cluster: &Cluster) {
    let before = cluster.revision();
    let call = |method: &str, request: &Value, headers: &[&str]| {
        let mut command = Command::new(
            std::env::var("QUORUMSQL_GRPCURL").expect("deploy/test sets QUORUMSQL_GRPCURL"),
        );
        command
            .args(["-plaintext", "-max-time", "60", "-d", &request.to_string()])
            .args(headers);
        command.args([
            format!("{}:6034", cluster.demo.host(2)),
            format!("quorumsql.admin.v1.{method}"),
        ]);
        command
    };
    let admin = ["-H", "authorization: Basic YWRtaW46YWRtaW4="];
    for (method, request, expected) in [
        (
            "Config/Apply",
            json!({"document": "mysql_variables: {max_connections: 777}"}),
            r#""committed": true"#,
        ),
        (
            "Config/Get",
            json!({"modules": ["mysql_variables"]}),
            "max_connections: 777",
        ),
        (
            "Config/Diff",
            json!({"from": before.to_string()}),
            r#""new": "777""#,
        ),
        (
            "Config/History",
            json!({"limit": 1}),
            r#""statement": "APPLY""#,
        ),
        (
            "Sql/Execute",
            json!({"sql": "SELECT @@mysql-max_connections"}),
            r#""text": "777""#,
        ),
        ("Config/Rollback", json!({"to": before}), r#""old": "777""#),
    ] {
        let anonymous = call(method, &request, &[]).output().expect("grpcurl runs");
        assert_has(
            &String::from_utf8_lossy(&anonymous.stderr),
            "Unauthenticated",
        );
        assert_has(&output(&mut call(method, &request, &admin), 0), expected);
    }
    let mut watch = call("Config/Watch", &json!({"after_revision": before}), &admin)
        .stdout(Stdio::piped())
        .spawn()
        .expect("grpcurl runs");
    let told = BufReader::new(watch.stdout.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok)
        .any(|line| line.contains("ROLLBACK"));
    watch
        .kill()
        .and_then(|()| watch.wait())
        .expect("grpcurl ends");
    assert!(told);
}

pub(super) fn watch_tells_past_and_new_revisions(cluster: &Cluster) {
    let before = cluster.revision();
    let change = |name: &str, value: u32| {
        cluster.sql(
            1,
            &format!("SET {name}-max_connections={value}; LOAD {name} VARIABLES TO RUNTIME"),
        )
    };
    change("mysql", 701);
    let mut command = cluster.command(
        3,
        &format!("config watch mysql_variables --after {before} -o json"),
    );
    let mut watch = command.stdout(Stdio::piped()).spawn().expect("ctl runs");
    let mut revisions = BufReader::new(watch.stdout.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok)
        .map(|line| {
            let revision: Value = serde_json::from_str(&line).expect("one revision a line");
            json!([
                revision["revision"],
                revision["changes"]["tables"][0]["rows"][0]["columns"][0]["new"]
            ])
        });
    let past = revisions.next();
    change("pgsql", 702);
    change("mysql", 703);
    let new = revisions.next();
    watch.kill().and_then(|()| watch.wait()).expect("ctl ends");
    assert_eq!(
        json!([past, new]),
        json!([[before + 1, "701"], [before + 3, "703"]])
    );
}

pub(super) fn sql_has_transactions_and_rights(cluster: &Cluster) {
    let typo = cluster
        .command(1, "sql -e")
        .arg("SET mysql-typo=1")
        .output()
        .expect("ctl runs");
    assert!(typo.status.success() && typo.stdout.is_empty(), "{typo:?}");
    assert_eq!(
        String::from_utf8_lossy(&typo.stderr),
        "error: Unknown global variable: 'mysql-typo'.\n"
    );
    let begin = "BEGIN; UPDATE mysql_users SET comment = comment || '+' WHERE username = 'ann'";
    assert_has(
        &output(cluster.command(1, "sql -e").arg(begin), 1),
        "rolled back",
    );
    assert_has(
        &output(
            cluster
                .command(1, "sql -e")
                .arg(format!("{begin}; SELECT x; COMMIT")),
            1,
        ),
        "statement 3 of 4: no such column",
    );
    cluster.sql(
        2,
        &format!("{begin}; SELECT * FROM mysql_users; LOAD MYSQL USERS TO RUNTIME; COMMIT"),
    );
    let read = output(
        cluster
            .command(3, "sql -o json -e")
            .arg("SELECT comment, NULL FROM mysql_users WHERE username = 'ann'"),
        0,
    );
    assert_has(&read, r#""rows":[["+",null]]"#);

    let stats = "--user stats --password-file stats";
    for words in [
        "config get",
        "config diff",
        "config history",
        "config watch",
        "config rollback 1",
        "apply -f a.yaml",
    ] {
        cluster.refuses(&format!("{stats} {words}"), 6, "needs an admin account");
    }
    for (sql, exit_code, expected) in [
        ("SELECT role FROM stats_cluster_nodes", 0, "follower"),
        ("SELECT * FROM mysql_users", 1, "no such table"),
        ("DELETE FROM mysql_users", 1, "readonly"),
        ("SELECT CONFIG FILE", 1, "syntax error"),
    ] {
        assert_has(
            &output(
                cluster.command(2, &format!("{stats} sql -e")).arg(sql),
                exit_code,
            ),
            expected,
        );
    }
}

pub(super) fn no_statement_shows_a_password(cluster: &Cluster) {
    cluster.sql(
        1,
        "SAVE PGSQL VARIABLES TO DISK; SET NODE 1 pgsql-monitor_password='hunter2'",
    );
    for sql in [
        "SELECT username || ':' || password FROM mysql_users",
        "SELECT * FROM \"MAIN\" /**/ . 'mysql_users', [main].global_variables, runtime_mysql_users, disk.mysql_users",
        "SELECT variable_value FROM runtime_global_variables UNION SELECT variable_value FROM disk.global_variables",
        "SELECT * FROM node_overrides",
        "SELECT @@pgsql-monitor_password",
        "SHOW PGSQL VARIABLES",
        "SELECT CONFIG FILE",
    ] {
        assert_has(&cluster.sql(1, sql), "********");
    }
    for sql in [
        "UPDATE mysql_users SET comment = password",
        "SELECT password FROM main.\u{feff}mysql_users",
        "UPDATE mysql_servers SET comment = (SELECT max(password) FROM runtime_mysql_users)",
        "DELETE FROM mysql_servers WHERE (SELECT max(json_extract('{}', password)) FROM disk.mysql_users)",
        "UPDATE mysql_users SET comment = (SELECT max(password) FROM (SELECT NULL password) FULL JOIN mysql_users USING (password))",
        "BEGIN; UPDATE mysql_users SET comment = (SELECT group_concat(variable_value) FROM global_variables); COMMIT",
        "UPDATE OR REPLACE global_variables SET variable_name = 'mysql-server_version' WHERE variable_name = 'pgsql-monitor_password'",
    ] {
        assert_has(&output(cluster.command(2, "sql -e").arg(sql), 1), "secret");
    }
    let internal = "WITH runtime_x AS (SELECT value FROM node_overrides) UPDATE mysql_users SET comment = (SELECT * FROM runtime_x)";
    assert_has(
        &output(cluster.command(2, "sql -e").arg(internal), 1),
        "no such table",
    );
    cluster.sql(
        2,
        "UPDATE mysql_users SET password = 'hunter2' WHERE username IN (SELECT username FROM runtime_mysql_users WHERE comment = '+')",
    );
    cluster.sql(1, "SET NODE 1 pgsql-monitor_password=DEFAULT; SET pgsql-monitor_password='monitor'; LOAD PGSQL VARIABLES TO RUNTIME");
    assert_has(&cluster.ctl(2, "config diff --from 1"), "********");
    assert_has(&cluster.ctl(2, "config history"), "APPLY");
}
