//! Rows that the account may no longer read are not found, whether access is denied or a row was
//! made private.

use quorumsql_harness::depth;
use serde_json::{Value, json};

use super::super::watch::await_equal;
use super::{CLEAR, add_targets, await_error, remove_targets, source, sync};
use crate::lab::Lab;

const TABLES: &str = "\
    CREATE TABLE memos (id INT PRIMARY KEY, body TEXT, note TEXT, version INT, is_public INT); \
    INSERT INTO memos SELECT id, concat('memo m', id), 'harmless', id, 1 FROM orders WHERE id <= 40; \
    CREATE VIEW open_memos AS SELECT * FROM memos WHERE is_public = 1";
const GRANT: &str = "GRANT SELECT (id, body, note, version, is_public) ON memos TO clerk";
/// Id, target, table, mode and `refresh_sec`.
const SOURCES: [(i64, &str, &str, &str, u32); 8] = [
    (81, "clerk_my", "memos", "binlog", 1),
    (82, "clerk_my", "memos", "column", 1),
    (83, "clerk_my", "open_memos", "hash", 1),
    (84, "clerk_pg", "memos", "pk", 1),
    (85, "clerk_pg", "memos", "hash", 1),
    (86, "clerk_pg", "open_memos", "hash", 1),
    (87, "clerk_pg", "memos", "hash", 0),
    (88, "clerk_my", "memos", "hash", 1),
];

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let tables = format!("{TABLES}; {GRANT}; GRANT SELECT ON open_memos TO clerk");
    lab.on_mariadb(&format!(
        "CREATE USER clerk IDENTIFIED BY 'clerk'; GRANT REPLICATION SLAVE ON *.* TO clerk; {tables}"
    ));
    lab.on_postgres(&format!(
        "CREATE ROLE clerk LOGIN PASSWORD 'clerk'; CREATE SCHEMA clerk; \
         GRANT USAGE ON SCHEMA clerk TO clerk; SET search_path = clerk, public; {tables}"
    ));
    add_targets(lab, "clerk");
    let sources = SOURCES.map(|(id, target, table, mode, refresh)| {
        // Source 85 relies on row-level security.
        let condition = if table == "memos" && id != 85 {
            "is_public = 1"
        } else {
            ""
        };
        let columns = json!({
            "watermark_json": {"mode": mode, "column": "version"}, "refresh_sec": refresh,
            "where_sql": condition, "fetch_columns": "note",
        });
        source(id, target, table, &columns)
    });
    lab.load_rag(&sources.join("; "));
    sync(lab, 87);
    await_sources(lab, "m3", &SOURCES.map(|it| it.0));

    step!(private_rows_leave_however_many(lab));
    step!(a_locked_account_hides_all(lab));
    stage!(a_revoked_column_hides_until_the_index_has_lost_it(lab));
    step!(a_view_may_lose_all_rows(lab));
    step!(a_lost_login_hides_all(lab));
    lab.load_rag(CLEAR);
    remove_targets(lab, "clerk");
}

fn on_both(lab: &Lab, sql: &str) {
    lab.on_mariadb(sql);
    lab.on_postgres(&format!("SET search_path = clerk; {sql}"));
}

/// Waits until every node finds `word` in exactly these sources.
fn await_sources(lab: &Lab, word: &str, expected: &[i64]) {
    for node in lab.nodes() {
        await_equal(
            &format!("the sources of {word}"),
            &Ok(expected.to_vec()),
            || {
                let found = lab.call(node, &lab.ann, "rag.search_fts", json!({"query": word}))?;
                let hits = found["results"].as_array().unwrap().iter();
                let mut ids: Vec<_> = hits.map(|hit| hit["source_id"].as_i64().unwrap()).collect();
                ids.sort_unstable();
                ids.dedup();
                Ok::<_, String>(ids)
            },
        );
    }
}

fn private_rows_leave_however_many(lab: &Lab) {
    on_both(lab, "UPDATE memos SET is_public = 0 WHERE id <= 30");
    sync(lab, 87);
    await_sources(lab, "m3", &[85]);
    lab.on_postgres(
        "CREATE POLICY shown ON clerk.memos USING (is_public = 1); \
         ALTER TABLE clerk.memos ENABLE ROW LEVEL SECURITY",
    );
    await_sources(lab, "m3", &[]);
    await_sources(lab, "m33", &SOURCES.map(|it| it.0));
}

fn a_view_may_lose_all_rows(lab: &Lab) {
    lab.load_rag("DELETE FROM rag_sources WHERE source_id NOT IN (83, 86, 87)");
    on_both(lab, "UPDATE memos SET is_public = 1");
    await_sources(lab, "m3", &[83, 86]);
    on_both(lab, "UPDATE memos SET is_public = 0");
    await_sources(lab, "m3", &[]);
}

fn a_lost_login_hides_all(lab: &Lab) {
    on_both(lab, "UPDATE memos SET is_public = 1");
    sync(lab, 87);
    for (password, expected) in [("env:NO_SUCH_PASSWORD", &[][..]), ("clerk", &[87][..])] {
        lab.admin(
            1,
            &format!(
                "UPDATE mcp_auth_profiles SET db_password = '{password}' \
             WHERE auth_profile_id = 'clerk'; LOAD MCP PROFILES TO RUNTIME WAIT ALL"
            ),
        );
        await_sources(lab, "harmless", expected);
    }
}

fn a_locked_account_hides_all(lab: &Lab) {
    lab.on_mariadb("ALTER USER clerk ACCOUNT LOCK");
    lab.on_postgres("ALTER ROLE clerk NOLOGIN");
    // A run by hand checks at once. Without one, the next check is up to 15 s away.
    if depth(true, false) {
        for (id, ..) in SOURCES {
            assert_eq!(sync(lab, id)["state"], "failed");
        }
    }
    await_sources(lab, "m33", &[]);
    await_error(lab, 81, "account is locked");
    await_error(lab, 87, "not permitted to log in");
    let call = |tool, arguments: Value| lab.call(lab.last, &lab.ann, tool, arguments);
    let ids = json!({"doc_ids": ["s81:33"]});
    for (tool, arguments, list) in [
        ("rag.search_hybrid", json!({"query": "m33"}), "results"),
        ("rag.get_docs", ids.clone(), "docs"),
        (
            "rag.get_chunks",
            json!({"chunk_ids": ["s84:33#0"]}),
            "chunks",
        ),
    ] {
        let found = call(tool, arguments).unwrap();
        assert_eq!(
            (&found[list], &found["hidden_sources"][0]),
            (&json!([]), &json!("s81"))
        );
    }
    let refusal = call("rag.fetch_from_source", ids).unwrap_err();
    assert!(refusal.starts_with("NOT_FOUND"), "{refusal}");

    // Without USAGE, PostgreSQL does not find the table on the path.
    lab.on_postgres("REVOKE USAGE ON SCHEMA clerk FROM clerk; ALTER ROLE clerk LOGIN");
    lab.on_mariadb("ALTER USER clerk ACCOUNT UNLOCK");
    await_error(lab, 84, "does not exist");
    await_sources(lab, "m33", &[81, 82, 83, 88]);
}

fn a_revoked_column_hides_until_the_index_has_lost_it(lab: &Lab) {
    on_both(lab, "REVOKE SELECT (body) ON memos FROM clerk");
    lab.on_postgres("GRANT USAGE ON SCHEMA clerk TO clerk");
    await_sources(lab, "m33", &[83, 86]);

    let map = json!({"body": {"concat": [{"col": "note"}]}});
    lab.load_rag(&format!(
        "UPDATE rag_sources SET doc_map_json = '{map}' WHERE source_id = 87"
    ));
    await_error(lab, 85, "permission denied");
    // The account may read the new column, but the index still has the text of the former one.
    await_sources(lab, "m33", &[83, 86]);
    assert_eq!(sync(lab, 87)["state"], "done");
    on_both(lab, GRANT);
    await_sources(lab, "harmless", &[87]);
    await_sources(lab, "m33", &[81, 82, 83, 84, 85, 86, 88]);
}
