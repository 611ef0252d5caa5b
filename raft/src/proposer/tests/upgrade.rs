//! Tests the upgrade from the first schema to this build's schema, which the store's `tables::next_level` defines for
//! tests.

use quorumsql_store::state_machine::ApplyOutcome;
use quorumsql_store::tables::newest_level;

use super::*;

const LATER: &str = "is newer than this cluster: when all members run a build that knows it, `quorumsql ctl upgrade finalize`";

/// Commits the first entry of an upgrade.
async fn raise_level(lab: &Lab) {
    let op = pb::log_entry::Op::FeatureLevel(pb::FeatureLevel {
        level: newest_level(),
    });
    let raised = lab
        .proposer
        .command(
            RequestId {
                client: [8; 16],
                seq: 1,
            },
            Lab::origin(),
            op,
            Duration::from_secs(30),
        )
        .await;
    assert!(matches!(raised, CommandAnswer::Applied(result) if result.outcome == ApplyOutcome::Ok));
}

/// Does the leader's part of `ctl upgrade finalize`.
pub(super) async fn finalize(lab: &Lab) -> Committed {
    raise_level(lab).await;
    match lab
        .outcome(Op::FinalizeUpgrade {
            level: newest_level(),
        })
        .await
    {
        Outcome::Committed(committed) => committed,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn what_only_this_build_knows_is_refused_by_name_until_the_upgrade_is_finalized() {
    let lab = Lab::new().await;
    let new = [
        (
            "INSERT INTO mysql_test_things (id) VALUES (1)",
            "table mysql_test_things",
        ),
        (
            "INSERT INTO disk.mysql_test_things (id) VALUES (1)",
            "table mysql_test_things",
        ),
        (
            "INSERT INTO mysql_query_rules (active, test_note) VALUES (1, 'n')",
            "column test_note of mysql_query_rules",
        ),
        (
            "UPDATE mysql_query_rules SET active = 0 WHERE test_note = 'n'",
            "column test_note of mysql_query_rules",
        ),
        (
            "INSERT INTO pgsql_replication_hostgroups (writer_hostgroup, reader_hostgroup, check_type) VALUES (1, 2, 'test')",
            "what else pgsql_replication_hostgroups.check_type can be",
        ),
    ];
    for (sql, named) in new {
        let message = lab.refused_sql(sql).await;
        assert!(message.contains(&format!("{named} {LATER}")), "{message}");
    }
    let message = lab
        .refused(Op::LayerCopy(load("MYSQL TEST THINGS")))
        .await
        .message;
    assert!(
        message.contains(&format!("module MYSQL TEST THINGS {LATER}")),
        "{message}"
    );
    for (name, value, named) in [
        (
            "admin-edit_conflicts",
            "test",
            "this value of admin-edit_conflicts",
        ),
        ("mysql-test_next", "7", "variable mysql-test_next"),
    ] {
        let message = lab
            .refused(Op::NodeOverride {
                node_id: 1,
                name: name.into(),
                value: Some(value.into()),
            })
            .await
            .message;
        assert!(message.contains(&format!("{named} {LATER}")), "{message}");
    }
    let message = lab
        .refused(Op::FinalizeUpgrade {
            level: newest_level(),
        })
        .await
        .message;
    assert!(
        message.contains("this command is newer"),
        "the level comes before the tables: {message}"
    );
    assert_eq!(
        lab.rows("SELECT feature_level, schema_version FROM raft_meta"),
        ["1|2"],
        "one can go back"
    );

    finalize(&lab).await;
    for (sql, _) in new {
        lab.ok(sql).await;
    }
    lab.copy(load("MYSQL TEST THINGS")).await;
    assert_eq!(
        lab.rows("SELECT count(*) FROM base_runtime_mysql_test_things"),
        ["1"]
    );
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn after_a_refused_migration_the_old_tables_can_be_corrected() {
    let lab = Lab::new().await;
    raise_level(&lab).await;
    *lab.validator.refuse.lock() = Some("a wrong row".into());
    let level = newest_level();
    let refusal = lab.refused(Op::FinalizeUpgrade { level }).await.message;
    assert!(refusal.contains("a wrong row"), "{refusal}");
    assert_eq!(lab.rows("SELECT schema_version FROM raft_meta"), ["2"]);

    *lab.validator.refuse.lock() = None;
    lab.ok("INSERT INTO mysql_query_rules (active) VALUES (1)")
        .await;
    lab.copy(load("MYSQL QUERY RULES")).await;
    let token = Op::McpToken(pb::McpToken::default());
    let refusal = lab.refused(token).await.message;
    assert!(refusal.contains(LATER), "its table is missing: {refusal}");

    finalize(&lab).await;
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn rows_keys_and_counters_outlive_an_upgrade_and_new_columns_have_their_defaults() {
    let lab = Lab::new().await;
    lab.ok(
        "INSERT INTO mysql_query_rules (active, match_digest) VALUES (1, 'a'), (1, 'b'), (1, 'c')",
    )
    .await;
    lab.ok("DELETE FROM mysql_query_rules WHERE rule_id = 3")
        .await;
    lab.copy(load("MYSQL QUERY RULES")).await;
    lab.ok("INSERT INTO global_variables VALUES ('mysql-test_next', '5')")
        .await;
    let before = lab.reader();
    let hash = |connection: &Connection| {
        quorumsql_store::state_machine::root_hash(connection).expect("a hash")
    };
    let root = hash(&before);

    let upgraded = finalize(&lab).await;
    let revision = upgraded.revision.expect("a revision");
    let version = newest_level();
    assert_eq!(
        upgraded.info,
        format!("revision {revision}, schema version {version}")
    );
    assert_eq!(
        lab.rows("SELECT feature_level, schema_version FROM raft_meta"),
        [format!("{version}|{version}")]
    );
    assert_ne!(hash(&lab.reader()), root);
    assert!(lab.state.hashes_match_rows());
    for table in ["mysql_query_rules", "base_runtime_mysql_query_rules"] {
        assert_eq!(
            lab.rows(&format!(
                "SELECT rule_id, match_digest, test_note FROM {table} ORDER BY 1"
            )),
            ["1|a|none", "2|b|none"]
        );
    }
    let values = "SELECT (SELECT variable_value FROM global_variables WHERE variable_name = 'mysql-test_next'), variable_value \
                  FROM base_runtime_global_variables WHERE variable_name = 'mysql-test_next'";
    assert_eq!(lab.rows(values), ["5|7"], "what was staged stays staged");
    assert_eq!(
        lab.ok("INSERT INTO mysql_query_rules (test_note) VALUES ('n')")
            .await
            .last_insert_id,
        4
    );
    assert_eq!(finalize(&lab).await.revision, None, "once is enough");
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn a_new_cluster_begins_with_the_tables_that_an_upgraded_one_has() {
    let upgraded = Lab::new().await;
    let new = tempfile::tempdir().expect("directory");
    finalize(&upgraded).await;
    let machine = StateMachine::open(&new.path().join("state.db")).expect("opens");
    let mut first = bootstrap();
    let Some(pb::log_entry::Op::Bootstrap(op)) = &mut first.op else {
        panic!("the first entry")
    };
    op.level = newest_level();
    machine
        .apply(vec![ApplyEntry {
            term: TERM,
            index: 1,
            payload: Payload::Data(first.encode_to_vec().into()),
        }])
        .expect("applies");
    let schema = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name";
    assert_eq!(
        rows(&Connection::open(machine.path()).expect("opens"), schema),
        upgraded.rows(schema)
    );
}
