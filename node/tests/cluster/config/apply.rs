//! `ctl apply`

use std::process::Stdio;

use quorumsql_harness::wait::PATIENCE;

use super::{Cluster, assert_has};
use crate::support::eventually;

const DOCUMENT: &str = "
mysql_variables:
  max_connections: 500
mysql_users:
  - {username: demo, default_hostgroup: 10}
  - username: ann
    password: hunter2
mcp_auth_profiles:
  - {auth_profile_id: reader, db_username: agent, db_password: hunter2}
mcp_variables:
  query_endpoint_auth: hunter2
mysql_hostgroup_attributes:
  - {hostgroup_id: 30, multiplex: false}
";

/// Writes the documents that several steps apply.
pub(super) fn write_documents(cluster: &Cluster) {
    cluster.write("a.yaml", DOCUMENT);
    let user = r#"{username: bob, backend: 0, password: hunter2, attributes: '{"additional_password": "hunter2b"}'}"#;
    cluster.write(
        "b.yaml",
        &format!("pgsql_users: [{user}]\npgsql_variables: {{monitor_password: hunter2}}"),
    );
}

pub(super) fn a_document_is_one_revision_and_can_be_undone(cluster: &Cluster) {
    let before = cluster.revision();
    let original = cluster.json(1, "config get");
    let after = before + 1;
    let dry = cluster.ctl(1, "apply -f a.yaml --dry-run");
    let plan = dry
        .strip_suffix(&format!(
            "nothing committed; the cluster is at revision {before}\n"
        ))
        .expect(&dry);
    assert_has(
        plan,
        "mysql_hostgroup_attributes: 1 added\n  + (30)  multiplex=0\n",
    );
    assert_has(plan, "  + ('ann', 1)  password=\"********\"\n");
    assert_has(
        plan,
        "  ~ ('mysql-max_connections')  variable_value: 10000 -> 500\n",
    );
    cluster.refuses("apply -f a.yaml --dry-run --exit-code", 8, plan);
    assert_eq!(cluster.json(2, "config get --from memory"), original);

    let applied = cluster.ctl(
        2,
        &format!("apply -f a.yaml --expect-revision {before} --comment ticket-7"),
    );
    assert_eq!(applied, format!("{plan}committed as revision {after}\n"));
    assert_eq!(
        cluster.ctl(3, &format!("config diff --from {before} --to {after}")),
        plan
    );
    assert_eq!(
        cluster.ctl(3, "apply -f a.yaml"),
        format!("no differences\nnothing committed; the cluster is at revision {after}\n")
    );
    assert_eq!(
        cluster.json(3, &format!("config get --from {before}")),
        original
    );
    let newest = &cluster.json(1, "config history mysql_users")["revisions"][0];
    assert_eq!(
        [&newest["actor"], &newest["channel"], &newest["comment"]],
        ["admin", "grpc", "ticket-7"]
    );

    cluster.refuses("config rollback 9999", 3, "9999");
    cluster.refuses(
        &format!("config rollback {before} --expect-revision {before}"),
        4,
        "revision conflict",
    );
    assert_has(
        &cluster.ctl(
            3,
            &format!("config rollback {before} mysql_users --dry-run"),
        ),
        "  - ('ann', 1)",
    );
    assert_eq!(
        cluster.json(3, &format!("config rollback {before} --force"))["revision"],
        after + 1
    );
    assert_eq!(cluster.json(1, "config get"), original);
}

pub(super) fn one_of_two_editors_wins(cluster: &Cluster) {
    let before = cluster.revision();
    let editors = [(2, "mysql"), (3, "pgsql")].map(|(node, name)| {
        cluster.write(name, &format!("{name}_variables: {{max_connections: 600}}"));
        let mut command =
            cluster.command(node, &format!("apply -f {name} --expect-revision {before}"));
        command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("ctl runs")
    });
    let mut codes = editors.map(|mut editor| editor.wait().expect("ctl ends").code());
    codes.sort();
    assert_eq!(
        (codes, cluster.revision()),
        ([Some(0), Some(4)], before + 1)
    );
    cluster.ctl(1, "config diff --exit-code");
}

/// Leaves `a.yaml` in force.
pub(super) fn guards_refuse_the_whole_document(cluster: &Cluster) {
    let before = cluster.revision();
    for (rules, reason) in [
        ("[]", "FORCE"),
        ("[{rule_id: 77, active: 1, match_digest: '('}]", "77"),
        ("[{rule_id: 1, x: 1}]", "row 1"),
    ] {
        cluster.write("bad.yaml", &format!("{DOCUMENT}mysql_query_rules: {rules}"));
        cluster.refuses("apply -f bad.yaml --dry-run", 1, reason);
        cluster.refuses("apply -f bad.yaml", 1, reason);
    }
    cluster.write("empty.yaml", "mysql_query_rules: []\nmysql_users: []");
    let empty = |tables| format!("apply -f empty.yaml --dry-run --allow-empty {tables}");
    cluster.refuses(&empty("others"), 1, "all rows of mysql_users");
    cluster.refuses(&empty("mysql_users"), 1, "all rows of mysql_query_rules");
    cluster.refuses(&empty("others,users"), 1, "no such table: users");
    cluster.ctl(1, &empty("others,mysql_users"));
    cluster.ctl(2, "config diff --exit-code");
    cluster.sql(
        2,
        "INSERT INTO mysql_servers (hostname) VALUES ('half-done')",
    );
    cluster.refuses("config diff --exit-code", 8, "half-done");
    cluster.refuses("apply -f a.yaml", 4, "half-done");
    assert_eq!(
        cluster.json(1, "apply -f a.yaml --discard-staged")["revision"],
        before + 1
    );
    assert!(
        !cluster
            .ctl(3, "config get --from memory")
            .contains("half-done")
    );

    // An empty list confirms nothing else, such as a user who is left without a proof.
    let robot = |attributes| {
        let row = format!("  - {{username: robot, password: '', attributes: '{attributes}'}}\n");
        DOCUMENT.replace("mysql_users:\n", &format!("mysql_users:\n{row}"))
    };
    cluster.write("robot.yaml", &robot(r#"{"spiffe_id": "spiffe://a/b"}"#));
    cluster.ctl(1, "apply -f robot.yaml");
    cluster.write(
        "robot.yaml",
        &format!("{}mysql_query_rules: []", robot("{}")),
    );
    cluster.refuses(
        "apply -f robot.yaml --allow-empty others",
        1,
        "its spiffe_id",
    );
    cluster.ctl(1, "apply -f a.yaml");

    cluster.write("small.yaml", "mysql_variables: {max_connections: 600}");
    cluster.sql(1, "PROXYSQL READONLY");
    cluster.refuses("apply -f small.yaml", 1, "admin-read_only");
    cluster.ctl(1, "apply -f small.yaml --dry-run");
    cluster.sql(1, "PROXYSQL READWRITE");
}

pub(super) fn hashed_and_masked_passwords_are_no_difference(cluster: &Cluster) {
    cluster.write(
        "open.yaml",
        "mysql_users: [{username: demo}, {username: eve}, {username: guest, password: ''}]",
    );
    let warnings = cluster.json(1, "apply -f open.yaml --dry-run")["warnings"].to_string();
    assert_has(&warnings, "anybody can log in: mysql_users ('eve');");
    assert_eq!(cluster.json(1, "apply -f b.yaml")["committed"], true);
    assert_has(&cluster.ctl(2, "apply -f b.yaml"), "no differences");
    for get in ["config get", "config get --with-defaults -o json"] {
        cluster.write("got", &cluster.ctl(2, get));
        assert_has(&cluster.ctl(3, "apply -f got"), "no differences");
    }
}

/// The rows take several log entries; the comment makes the request larger than the port lets a stranger send.
pub(super) fn a_large_document_is_one_revision(cluster: &Cluster) {
    let before = cluster.revision();
    let users: Vec<_> = (0..1500)
        .map(|number| format!("- {{username: u{number}, comment: {}}}", "x".repeat(20)))
        .collect();
    cluster.write(
        "large.yaml",
        &format!(
            "#{}\npgsql_users:\n{}",
            " ".repeat(2 << 20),
            users.join("\n")
        ),
    );
    assert_has(
        &cluster.ctl(2, "apply -f large.yaml"),
        &format!("  and 500 more\ncommitted as revision {}\n", before + 1),
    );
    assert_has(
        &cluster.ctl(3, "apply -f b.yaml"),
        "pgsql_users: 1 added, 1500 removed\n",
    );
    assert_eq!(
        cluster.sql(1, "SELECT username FROM pgsql_users"),
        "username\nbob\n"
    );
}

pub(super) async fn nothing_is_applied_without_a_quorum(cluster: &mut Cluster) {
    cluster.demo.kill(2);
    cluster.demo.kill(3);
    eventually("node 1 to notice", PATIENCE, async || {
        cluster.ctl(1, "status").contains("no quorum")
    })
    .await;
    cluster.refuses("apply -f a.yaml", 5, "no quorum");
    assert_has(&cluster.ctl(1, "config get"), "mysql_servers:");
}
