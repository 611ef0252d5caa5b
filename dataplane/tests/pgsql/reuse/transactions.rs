//! Reads inside transactions.

use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{execute, query, sync};

use super::{FORMS, Lab, Twins, close_plans};
use crate::support::{POLLING, directly, raw_client_at};

/// A read that no server plans quickly. The `label` keeps it apart from other steps' reads.
fn dear_read(label: &str) -> String {
    let joins = (1..7).map(|n| format!(" JOIN users u{n} ON u{n}.id = u{}.id", n - 1));
    let joins: String = joins.collect();
    format!("SELECT 1 AS {label}, * FROM items, users u0{joins} WHERE u0.id = 3")
}

impl Lab {
    /// Leaves a transaction open in which all forms of `sql` have reused a plan.
    async fn begin_warm(&self, twins: &mut Twins, begin: &str, sql: &str) {
        eventually("plans in a transaction", POLLING, async || {
            close_plans(twins).await;
            twins.ask(begin).await;
            twins.ask(sql).await;
            self.reuses().await;
            twins.ask_in_all_forms(sql).await;
            let outcome = equal(self.reuses().await, 3);
            if outcome.is_err() {
                twins.ask("ROLLBACK").await;
            }
            outcome
        })
        .await;
    }
}

pub(super) async fn a_failed_plan_leaves_its_transaction_whole(lab: &Lab) {
    let twins = &mut lab.twins().await;
    for (index, form) in FORMS.into_iter().enumerate() {
        let sql = dear_read(&format!("changed_{index}"));
        lab.begin_warm(twins, "BEGIN", &sql).await;
        twins.ask("COMMIT").await;
        directly(&lab.server, "ALTER TABLE items ADD added int");
        twins.ask("BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        twins.ask("SELECT team FROM users WHERE id > 199").await;
        directly(&lab.server, "UPDATE users SET team = team + 3 WHERE id = 3");
        let tags = twins.compare(&form.messages(&sql), &sql).await;
        assert!(tags.ends_with("TDCZ"), "{tags}");
        assert_eq!(twins.ask("RELEASE __qsql_plan").await, "EZ");
        twins.ask("ROLLBACK").await;
        directly(&lab.server, "ALTER TABLE items DROP added");
    }
}

pub(super) async fn a_cheap_read_keeps_its_plan(lab: &Lab) {
    const SQL: &str = "SELECT name AS cheap FROM users WHERE id = 3";
    let twins = &mut lab.twins().await;
    for begin in ["BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"] {
        lab.begin_warm(twins, begin, SQL).await;
        twins.ask("COMMIT").await;
    }
}

/// Neither change waits for the lock that the transaction has on its table.
pub(super) async fn a_revoke_or_a_swap_of_schemas_holds_within_a_transaction(lab: &Lab) {
    const SQL: &str = "SELECT * FROM live.prices";
    const OBJECTS: &str = "CREATE SCHEMA live CREATE TABLE prices (id int);
        CREATE SCHEMA next CREATE TABLE prices (id int, added int);
        GRANT USAGE ON SCHEMA live, next TO demo; GRANT SELECT ON live.prices, next.prices TO demo";
    directly(&lab.server, OBJECTS);
    let twins = &mut lab.twins().await;
    for (change, tags) in [
        (
            "ALTER SCHEMA live RENAME TO past; ALTER SCHEMA next RENAME TO live",
            "TCZ",
        ),
        ("REVOKE USAGE ON SCHEMA live FROM demo", "EZ"),
    ] {
        lab.begin_warm(twins, "BEGIN", SQL).await;
        directly(&lab.server, change);
        assert_eq!(twins.ask(SQL).await, tags, "{change}");
        twins.ask("ROLLBACK").await;
    }
}

pub(super) async fn a_read_sees_its_transactions_writes(lab: &Lab) {
    let sql = dear_read("written");
    let twins = &mut lab.twins().await;
    lab.begin_warm(twins, "BEGIN", &sql).await;
    let write = "DELETE FROM users WHERE id = 3";
    assert_eq!(twins.through.ask(write).await, "CZT");
    assert_eq!(twins.through.ask(&sql).await, "TCZT");
    twins.ask("ROLLBACK").await;
}

pub(super) async fn a_query_leaves_no_portal(lab: &Lab) {
    let sql = dear_read("portal");
    let twins = &mut lab.twins().await;
    lab.begin_warm(twins, "BEGIN", &sql).await;
    twins.ask(&sql).await;
    assert_eq!(twins.compare(&[execute("", 0), sync()], &sql).await, "EZ");
    twins.ask("ROLLBACK").await;
}

pub(super) async fn ddl_and_settings_of_a_transaction_end_the_reuse(lab: &Lab) {
    let sql = dear_read("own_changes");
    let twins = &mut lab.twins().await;
    for change in [
        "SET LOCAL timezone = 'Asia/Tokyo'",
        "DROP TABLE IF EXISTS absent",
    ] {
        lab.begin_warm(twins, "BEGIN", &sql).await;
        twins.ask(change).await;
        twins.ask_in_all_forms(&sql).await;
        twins.ask("ROLLBACK").await;
        assert_eq!(lab.reuses().await, 0, "{change}");
    }
}

pub(super) async fn a_cancelled_read_fails_its_transaction(lab: &Lab) {
    const WAITERS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    const HELD: &str = "SELECT count(*) FROM pg_locks WHERE relation = 'parts'::regclass";
    let twins = &mut lab.twins().await;
    let mut locker = raw_client_at(lab.server.port).await;
    let known = dear_read("locked");
    lab.begin_warm(twins, "BEGIN", &known).await;
    twins.ask("COMMIT").await;
    // The read that has never come waits while it is explained.
    for (sql, form) in [&known, &dear_read("unknown"), &known]
        .into_iter()
        .zip(FORMS)
    {
        assert_eq!(locker.ask("BEGIN; LOCK items").await, "CCZT");
        assert_eq!(twins.through.ask("BEGIN").await, "CZT");
        assert_eq!(twins.through.ask("TABLE parts").await, "TCZT");
        twins.through.send(&form.messages(sql)).await;
        let waits = async || equal(directly(&lab.server, WAITERS), "1");
        eventually("the read's wait", POLLING, waits).await;
        twins.through.cancel().await;
        assert_eq!(twins.through.tags().await, "EZE");
        // A failed transaction has released its locks, which a failed savepoint would not.
        assert_eq!(directly(&lab.server, HELD), "0");
        twins.through.send(&[query("ROLLBACK")]).await;
        assert_eq!(twins.through.tags().await, "CZI");
        assert_eq!(locker.ask("COMMIT").await, "CZI");
    }
}
