//! `LOAD … FROM CONFIG` and the export, on the admin port.

use std::os::unix::fs::PermissionsExt as _;

use quorumsql_harness::own_file;

use super::{Cluster, assert_has};
use crate::support::{admin, execute, one, refusal_of};

pub(super) async fn an_export_can_be_loaded_again(cluster: &Cluster) {
    let mut conn = admin(&cluster.demo.host(2)).await;
    for (sql, reason) in [
        (
            "LOAD MYSQL USERS FROM CONFIG",
            "Unable to open or parse config file",
        ),
        ("SAVE CONFIG TO FILE", "empty file name"),
        (
            "SAVE CONFIG TO FILE ../identity",
            "Cannot open file ../identity",
        ),
        ("SELECT CONFIG INTO OUTFILE /tmp/exported.cnf", "import_dir"),
        ("IMPORT PGBOUNCER CONFIG FROM '/etc/passwd'", "import_dir"),
    ] {
        assert_has(&refusal_of(&mut conn, sql).await, reason);
    }
    let inactive = r#"INSERT INTO mysql_query_rules (rule_id, active, match_pattern) VALUES (9, 0, '\d"' || char(10))"#;
    execute(
        &mut conn,
        &[
            inactive,
            "LOAD MYSQL QUERY RULES TO RUNTIME",
            "SELECT CONFIG INTO OUTFILE proxysql.cnf",
        ],
    )
    .await;
    let file = cluster.demo.node_dir(2).join("data/import/proxysql.cnf");
    let metadata = file.metadata().expect("the export");
    assert_eq!(
        (metadata.len(), metadata.permissions().mode() & 0o777),
        (conn.affected_rows(), 0o600)
    );
    assert_eq!(
        one(&mut conn, "SELECT CONFIG FILE").await,
        own_file::read_to_string(&file).expect("the export")
    );

    execute(
        &mut conn,
        &[
            "DELETE FROM mysql_query_rules",
            "SET mysql-max_connections=1",
            "UPDATE mysql_users SET password='x'",
        ],
    )
    .await;
    execute(
        &mut conn,
        &[
            "INSERT INTO mysql_users (username) VALUES ('stays')",
            "load mysql  users from config",
        ],
    )
    .await;
    assert_eq!(conn.affected_rows(), 2);
    assert_eq!(
        cluster.ctl(3, "config diff mysql_users"),
        "mysql_users: 1 added\n  + ('stays', 1)\n"
    );
    assert_has(
        &cluster.ctl(3, "config diff"),
        "mysql_query_rules: 3 removed",
    );
    execute(
        &mut conn,
        &["DELETE FROM mysql_users", "LOAD ALL FROM CONFIG"],
    )
    .await;
    cluster.ctl(1, "config diff --exit-code");

    let outside = cluster.demo.node_dir(2).join("data/outside");
    std::fs::rename(&file, &outside).expect("the export is moved");
    std::os::unix::fs::symlink(&outside, file.with_file_name("link.ini")).expect("a link");
    std::fs::write(&file, "@include \"../outside\"").expect("a file");
    std::fs::write(
        file.with_file_name("users.ini"),
        "[pgbouncer]\nauth_file = ../outside",
    )
    .expect("a file");
    for sql in [
        "LOAD ALL FROM CONFIG",
        "IMPORT PGBOUNCER CONFIG FROM 'link.ini'",
        "IMPORT PGBOUNCER CONFIG FROM 'users.ini'",
    ] {
        assert_has(
            &refusal_of(&mut conn, sql).await,
            "not a file below [node] import_dir",
        );
    }
}
