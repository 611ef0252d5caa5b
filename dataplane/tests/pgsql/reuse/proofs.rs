//! What a kept plan may use, what ends it, and what the server sees of it.

use quorumsql_harness::wait::{equal, eventually};

use super::{FORMS, Lab};
use crate::support::{POLLING, directly, raw_client_at};

pub(super) const OBJECTS: &str = "CREATE ROLE payroll; CREATE SCHEMA hr; GRANT USAGE ON SCHEMA hr TO payroll;
    CREATE TABLE hr.salaries AS SELECT 1 AS id; GRANT SELECT ON hr.salaries TO demo; SET ROLE demo;
    CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (a int, b int);
    CREATE TABLE moods AS SELECT 1 AS id, 'sad'::mood AS mood, (1, 2)::pair AS pair;
    CREATE TABLE sealed AS SELECT 1 AS id; ALTER TABLE sealed ENABLE ROW LEVEL SECURITY;
    CREATE VIEW opened AS TABLE sealed; CREATE VIEW asking AS SELECT current_query() IS NULL AS x FROM moods;
    CREATE VIEW plain AS SELECT id FROM moods; RESET ROLE";

pub(super) async fn only_what_is_known_to_be_safe_keeps_a_plan(lab: &Lab) {
    let twins = &mut lab.twins().await;
    let terms: Vec<_> = (0..400)
        .map(|id| format!("(id > {id} AND id < {id})"))
        .collect();
    for sql in [
        "SELECT 'sad'::mood FROM items",
        "SELECT id FROM moods WHERE mood < 'glad'",
        "SELECT (pair).* FROM moods",
        "SELECT to_tsvector('english', 'cats') FROM items",
        "TABLE sealed",
        "TABLE opened",
        "TABLE asking",
        "TABLE parts",
        &format!("SELECT id FROM moods WHERE {}", terms.join(" OR ")),
    ] {
        lab.repeat_in_vain(twins, sql).await;
    }
    for sql in [
        "TABLE moods",
        "TABLE plain",
        "WITH a AS (TABLE plain) SELECT count(*) FROM a",
    ] {
        lab.warm_up(twins, sql).await;
    }
}

pub(super) async fn a_revoked_role_holds_at_the_next_read(lab: &Lab) {
    let twins = &mut lab.twins().await;
    for (index, form) in FORMS.into_iter().enumerate() {
        let sql = format!("SELECT id FROM hr.salaries AS revoked_{index}");
        directly(&lab.server, "GRANT payroll TO demo");
        lab.warm_up(twins, &sql).await;
        directly(&lab.server, "REVOKE payroll FROM demo");
        assert_eq!(twins.compare(&form.messages(&sql), &sql).await, "EZ");
    }
}

pub(super) async fn a_reload_of_the_server_holds_at_the_next_read(lab: &Lab) {
    const SQL: &str = "SELECT count(*) FROM moods WHERE nullif(id, 1) = NULL";
    let twins = &mut lab.twins().await;
    for value in ["on", "off"] {
        lab.warm_up(twins, SQL).await;
        directly(
            &lab.server,
            &format!("ALTER SYSTEM SET transform_null_equals = {value}"),
        );
        directly(&lab.server, "SELECT pg_reload_conf()");
        let has_value =
            format!("SELECT WHERE current_setting('transform_null_equals') = '{value}'");
        for client in [&mut twins.through, &mut twins.direct] {
            let has_reloaded = async || equal(client.ask(&has_value).await, "TDCZI");
            eventually("the reload", POLLING, has_reloaded).await;
        }
        twins.ask_in_all_forms(SQL).await;
    }
}

pub(super) async fn the_server_shows_a_lookup_that_waits_for_a_lock(lab: &Lab) {
    const SQL: &str = "SELECT team FROM users AS waiting WHERE name = 'User7'";
    const WAITERS: &str =
        "SELECT state, left(query, 33) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    let twins = &mut lab.twins().await;
    let mut locker = raw_client_at(lab.server.port).await;
    lab.warm_up(twins, SQL).await;
    twins.ask("SELECT 'another statement'").await;
    assert_eq!(locker.ask("BEGIN; LOCK users").await, "CCZT");
    twins.through.query(SQL).await;
    let waits = async || !directly(&lab.server, WAITERS).is_empty();
    eventually("the read's wait", POLLING, waits).await;
    let shown = directly(&lab.server, WAITERS);
    assert!(
        shown.starts_with("active") && shown.ends_with(&SQL[..33]),
        "{shown}"
    );
    assert_eq!(locker.ask("COMMIT").await, "CZI");
    assert_eq!(twins.through.tags().await, "TDCZI");
}

pub(super) async fn an_idle_connection_closes_its_expired_plans(lab: &Lab) {
    let twins = &mut lab.twins().await;
    lab.warm_up(twins, "SELECT id AS expiring FROM items").await;
    let is_closed = async || {
        let tags = twins
            .through
            .ask("SELECT WHERE held('%expiring%') = 0")
            .await;
        equal(tags, "TDCZI")
    };
    eventually("the end of the plan", POLLING, is_closed).await;
}
