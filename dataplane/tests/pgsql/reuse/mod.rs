//! Plan reuse: whatever changes, a frequent statement gets the answer that it gets on a direct connection.

mod dialogues;
mod keys;
mod proofs;
mod split;
mod transactions;
mod writes;

use quorumsql_basics::random::SeededRandom;
use quorumsql_config::rules::{Multiplex, RuleActions, RuleRow};
use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Connection, Message, Target, bind_with_formats, describe, execute, parse, query, run_prepared,
    sync,
};

use crate::support::{POLLING, Plane, Setup, directly, quick, raw_client_at};

const OBJECTS: &str = "
    CREATE ROLE member; CREATE ROLE auditor; GRANT member, auditor TO demo;
    CREATE TABLE items AS SELECT 1 AS id, 'a'::varchar AS name, timestamptz '2024-01-01 00:00+00' AS at;
    CREATE TABLE notes AS SELECT 'a' AS tenant UNION SELECT 'b';
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true));
    CREATE POLICY every ON notes TO auditor USING (true);
    CREATE FUNCTION last_id() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN max(id) FROM public.items; END';
    CREATE VIEW newest AS SELECT last_id();
    GRANT SELECT ON notes, newest, items TO member;
    CREATE FUNCTION held(pattern text) RETURNS bigint LANGUAGE sql
        AS 'SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE pattern';
    ALTER TABLE items OWNER TO demo;
    ALTER ROLE demo NOSUPERUSER";

#[derive(Clone, Copy, Debug)]
enum Form {
    Query,
    Unnamed,
    /// An unnamed statement with binary results.
    Binary,
}

const FORMS: [Form; 3] = [Form::Query, Form::Unnamed, Form::Binary];

struct Lab {
    server: Postgres,
    plane: Plane,
}

/// The same client, through the plane and directly.
struct Twins {
    through: Connection,
    direct: Connection,
}

impl Form {
    fn messages(self, sql: &str) -> Vec<Vec<u8>> {
        let formats: &[u16] = match self {
            Self::Query => return vec![query(sql)],
            Self::Unnamed => &[],
            Self::Binary => &[1],
        };
        vec![
            parse("", sql),
            bind_with_formats("", "", &[], formats),
            describe(Target::Portal, ""),
            execute("", 0),
            sync(),
        ]
    }
}

fn readable(messages: &[Message]) -> Vec<String> {
    let show = |(tag, body): &Message| format!("{} {}", char::from(*tag), body.escape_ascii());
    messages.iter().map(show).collect()
}

impl Twins {
    /// Sends the same messages on both connections, and returns the tags of their equal answers.
    async fn compare(&mut self, messages: &[Vec<u8>], what: &str) -> String {
        self.through.send(messages).await;
        self.direct.send(messages).await;
        let expected = self.direct.messages().await;
        let seen = self.through.messages().await;
        assert_eq!(readable(&seen), readable(&expected), "{what}");
        seen.iter().map(|(tag, _)| char::from(*tag)).collect()
    }

    async fn ask(&mut self, sql: &str) -> String {
        self.compare(&[query(sql)], sql).await
    }

    async fn ask_in_all_forms(&mut self, sql: &str) {
        for form in FORMS {
            self.compare(&form.messages(sql), sql).await;
        }
    }
}

impl Lab {
    async fn twins(&self) -> Twins {
        Twins {
            through: self.plane.raw_client().await,
            direct: raw_client_at(self.server.port).await,
        }
    }

    /// The executions that have reused a plan since the last call.
    async fn reuses(&self) -> u64 {
        let digests = self.plane.plane.digests(Protocol::Pgsql, true).await;
        digests.iter().map(|row| row.plan_reuses).sum()
    }

    /// Repeats a read until all its forms reuse a plan.
    async fn warm_up(&self, twins: &mut Twins, sql: &str) {
        eventually("reused plans", POLLING, async || {
            close_plans(twins).await;
            twins.ask(sql).await;
            self.reuses().await;
            twins.ask_in_all_forms(sql).await;
            equal(self.reuses().await, 3)
        })
        .await;
    }

    /// Repeats a read that must not reuse a plan, beside one that does.
    async fn repeat_in_vain(&self, twins: &mut Twins, sql: &str) {
        self.warm_up(twins, "SELECT 'control' FROM items").await;
        // A proof and a new plan take an execution each, and the text is tried after its keys.
        twins.ask_in_all_forms(sql).await;
        twins.ask_in_all_forms(sql).await;
        assert_eq!(self.reuses().await, 0, "{sql}");
    }
}

/// A client that lists its prepared statements sees none of the node's, so the connection has room
/// for new plans afterwards.
async fn close_plans(twins: &mut Twins) {
    let list = "SELECT name FROM pg_prepared_statements";
    assert_eq!(twins.ask(list).await, "TCZ");
}

#[test]
async fn frequent_reads_reuse_their_plans_unnoticed() {
    let server = Postgres::start(&[
        "shared_preload_libraries=pg_stat_statements",
        "autovacuum=off",
    ]);
    directly(&server, keys::OBJECTS);
    directly(&server, proofs::OBJECTS);
    directly(&server, dialogues::OBJECTS);
    directly(&server, OBJECTS);
    let variables = Variables {
        plan_reuse_threshold: 1,
        ..quick()
    };
    let exception = RuleRow {
        rule_id: 1,
        match_digest: Some("AS excepted".into()),
        actions: RuleActions {
            plan_reuse: Some(false),
            ..RuleActions::default()
        },
        ..RuleRow::default()
    };
    // The node then closes no statement for this function, which lists them.
    let unchecked = RuleRow {
        rule_id: 2,
        match_digest: Some("WHERE held".into()),
        multiplex: Some(Multiplex::AssumeStateless),
        ..RuleRow::default()
    };
    let setup = Setup::writer(&server, 1).variables(variables);
    let plane = setup.rule(exception).rule(unchecked).start();
    let lab = Lab { server, plane };
    step!(a_changed_table_causes_no_error(&lab).await);
    step!(a_new_table_hides_the_old_one_at_once(&lab).await);
    step!(ddl_through_the_node_ends_all_plans(&lab).await);
    step!(a_plan_serves_only_its_settings(&lab).await);
    step!(nothing_is_frozen_into_a_plan(&lab).await);
    step!(notices_and_errors_come_each_time(&lab).await);
    step!(a_client_keeps_its_unnamed_statement(&lab).await);
    step!(an_interrupted_read_does_not_run_again(&lab).await);
    step!(plans_are_bounded_and_displace_no_statement(&lab).await);
    step!(a_rule_prevents_reuse(&lab).await);
    step!(proofs::only_what_is_known_to_be_safe_keeps_a_plan(&lab).await);
    step!(proofs::a_revoked_role_holds_at_the_next_read(&lab).await);
    step!(proofs::a_reload_of_the_server_holds_at_the_next_read(&lab).await);
    step!(proofs::the_server_shows_a_lookup_that_waits_for_a_lock(&lab).await);
    step!(proofs::an_idle_connection_closes_its_expired_plans(&lab).await);
    step!(keys::a_unique_key_shares_one_plan(&lab).await);
    step!(keys::other_values_are_planned_each_time(&lab).await);
    step!(keys::a_parameter_follows_the_type_of_its_column(&lab).await);
    step!(keys::an_unnamed_statement_takes_other_values(&lab).await);
    step!(transactions::a_failed_plan_leaves_its_transaction_whole(&lab).await);
    step!(transactions::a_cheap_read_keeps_its_plan(&lab).await);
    step!(transactions::a_revoke_or_a_swap_of_schemas_holds_within_a_transaction(&lab).await);
    step!(transactions::a_read_sees_its_transactions_writes(&lab).await);
    step!(transactions::a_query_leaves_no_portal(&lab).await);
    step!(transactions::ddl_and_settings_of_a_transaction_end_the_reuse(&lab).await);
    step!(transactions::a_cancelled_read_fails_its_transaction(&lab).await);
    step!(dialogues::no_change_makes_a_kept_plan_wrong_or_worse(&lab).await);
    step!(random_changes_go_unnoticed(&lab).await);
}

async fn a_changed_table_causes_no_error(lab: &Lab) {
    let twins = &mut lab.twins().await;
    for (index, form) in FORMS.into_iter().enumerate() {
        let sql = format!("SELECT * FROM items AS changed_{index}");
        lab.warm_up(twins, &sql).await;
        directly(&lab.server, "ALTER TABLE items ADD added int");
        let tags = twins.compare(&form.messages(&sql), &sql).await;
        assert!(tags.ends_with("TDCZ"), "{tags}");
        directly(&lab.server, "ALTER TABLE items DROP added");
    }
}

async fn a_new_table_hides_the_old_one_at_once(lab: &Lab) {
    const SQL: &str = "SELECT id FROM items AS hidden";
    let twins = &mut lab.twins().await;
    lab.warm_up(twins, SQL).await;
    for ddl in [
        "CREATE SCHEMA AUTHORIZATION demo",
        "CREATE TABLE demo.items AS SELECT 2 AS id; GRANT SELECT ON demo.items TO demo",
        "DROP SCHEMA demo CASCADE",
    ] {
        directly(&lab.server, ddl);
        twins.ask_in_all_forms(SQL).await;
    }
}

async fn ddl_through_the_node_ends_all_plans(lab: &Lab) {
    const SQL: &str = "SELECT initcap(name) FROM items";
    let twins = &mut lab.twins().await;
    let mut other = lab.plane.raw_client().await;
    lab.warm_up(twins, SQL).await;
    let hide = "CREATE FUNCTION initcap(varchar) RETURNS text STABLE RETURN 'hidden'";
    assert_eq!(other.ask(hide).await, "CZI");
    twins.ask_in_all_forms(SQL).await;
}

async fn a_plan_serves_only_its_settings(lab: &Lab) {
    const SQL: &str = "SELECT id FROM items WHERE at >= '2024-01-01 00:00'";
    let twins = &mut lab.twins().await;
    for (zone, tags) in [("Asia/Tokyo", "TDCZ"), ("America/New_York", "TCZ")] {
        twins.ask(&format!("SET timezone = '{zone}'")).await;
        assert_eq!(twins.ask(SQL).await, tags);
        lab.warm_up(twins, SQL).await;
    }
}

async fn nothing_is_frozen_into_a_plan(lab: &Lab) {
    let twins = &mut lab.twins().await;
    directly(&lab.server, "GRANT auditor TO member");
    twins.ask("SET ROLE member").await;
    for (sql, change) in [
        (
            "SELECT id FROM items WHERE at <= 'now'",
            "UPDATE items SET at = now()",
        ),
        ("SELECT * FROM newest", "UPDATE items SET id = id + 1"),
        ("SELECT count(*) FROM notes", "REVOKE auditor FROM member"),
    ] {
        lab.repeat_in_vain(twins, sql).await;
        directly(&lab.server, change);
        twins.ask_in_all_forms(sql).await;
    }
}

async fn notices_and_errors_come_each_time(lab: &Lab) {
    let twins = &mut lab.twins().await;
    let long_name = "a".repeat(70);
    for sql in [
        &format!("SELECT id AS {long_name} FROM items"),
        &format!("SELECT {long_name} FROM items"),
        "SELECT id FROM items WHERE",
        "SELECT 1 / 0 FROM items",
        "SELECT $1 FROM items",
    ] {
        // Each form is the first once, since the first failure excludes the text.
        for (index, form) in FORMS.into_iter().enumerate() {
            let sql = format!("{sql} -- {index}");
            lab.warm_up(twins, "SELECT 'control' FROM items").await;
            twins.compare(&form.messages(&sql), &sql).await;
            twins.ask_in_all_forms(&sql).await;
        }
    }
    let fails_late = "SELECT id / (id - id) FROM items";
    lab.warm_up(twins, "SELECT 'control' FROM items").await;
    twins.ask_in_all_forms(fails_late).await;
    assert_eq!(twins.ask(fails_late).await, "TEZ");
}

async fn a_client_keeps_its_unnamed_statement(lab: &Lab) {
    const SQL: &str = "SELECT name FROM items AS unnamed";
    let twins = &mut lab.twins().await;
    let again = [run_prepared("", &[]), sync()];
    lab.warm_up(twins, SQL).await;
    twins
        .compare(&[parse("", "SELECT 'older'"), sync()], "")
        .await;
    twins.compare(&Form::Unnamed.messages(SQL), SQL).await;
    assert_eq!(twins.compare(&again, SQL).await, "2DCZ");
    twins.ask(SQL).await;
    twins.through.send(&again).await;
    assert_eq!(twins.through.tags().await, "EZI");
}

async fn an_interrupted_read_does_not_run_again(lab: &Lab) {
    const WAITERS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let twins = &mut lab.twins().await;
    let mut locker = raw_client_at(lab.server.port).await;
    for (index, form) in FORMS.into_iter().enumerate() {
        let sql = format!("SELECT id FROM items AS locked_{index}");
        lab.warm_up(twins, &sql).await;
        assert_eq!(locker.ask("BEGIN; LOCK items").await, "CCZT");
        twins.through.send(&form.messages(&sql)).await;
        let waits = async || equal(directly(&lab.server, WAITERS), "1");
        eventually("the read's wait", POLLING, waits).await;
        twins.through.cancel().await;
        assert_eq!(twins.through.tags().await, "EZI");
        assert_eq!(locker.ask("COMMIT").await, "CZI");
        twins.ask_in_all_forms(&sql).await;
    }
}

async fn plans_are_bounded_and_displace_no_statement(lab: &Lab) {
    let twins = &mut lab.twins().await;
    lab.warm_up(twins, "SELECT 'control' FROM items").await;
    twins
        .compare(&[parse("own", "SELECT 'own'"), sync()], "")
        .await;
    for number in 0..250 {
        let sql = format!("SELECT {number} FROM items");
        twins.ask(&sql).await;
        twins.ask(&sql).await;
    }
    let check =
        "SELECT WHERE held('% FROM items') BETWEEN 1 AND 100 AND held('SELECT ''own''') = 1";
    assert_eq!(twins.through.ask(check).await, "TDCZI");
}

async fn a_rule_prevents_reuse(lab: &Lab) {
    let twins = &mut lab.twins().await;
    lab.repeat_in_vain(twins, "SELECT id AS excepted FROM items")
        .await;
}

const READS: &[&str] = &[
    "SELECT * FROM dice ORDER BY id",
    "SELECT id FROM dice WHERE at >= '01/02/2024 00:00' ORDER BY id",
    "SELECT at, name, 1 / (id - 2) FROM dice ORDER BY id",
    "SELECT count(*), current_user FROM dice WHERE name = NULL OR name = 'A'",
    "SELECT id FROM dice WHERE name = 'a' ORDER BY 1",
];
/// Each with the literals that may stand for `$1`.
const LOOKUPS: &[(&str, &[&str])] = &[
    ("SELECT * FROM dice WHERE id = $1", &["1", "2", "8", "'1'"]),
    (
        "SELECT id FROM dice WHERE name = $1",
        &["'a'", "'A'", "'a '"],
    ),
    (
        "SELECT a.id, e.name FROM dice a, dice b, dice c, dice d, dice e
         WHERE a.at = $1 AND (b.id, c.id, d.id, e.id) = (a.id, a.id, a.id, a.id)",
        &["'2024-01-02'", "'01/02/2024 09:00+09'"],
    ),
];
const SETTINGS: &[&str] = &[
    "SET timezone = 'Asia/Tokyo'",
    "SET timezone = 'America/New_York'",
    "SET datestyle = 'German, DMY'",
    "SET datestyle = 'SQL, MDY'",
    "SET transform_null_equals = on",
    "SET search_path = other, public",
    "SET search_path = other",
    "SET search_path = public",
    "SET ROLE member",
    "RESET ROLE",
    "SET row_security = off",
    "SET app.tenant = 'a'",
    "SET app.tenant = 'b'",
];
/// Made directly on the server, so the node does not know of them. Many fail, which does no harm.
const CHANGES: &[&str] = &[
    "ALTER TABLE public.dice ADD extra int DEFAULT 7",
    "ALTER TABLE public.dice DROP extra",
    "ALTER TABLE public.dice ALTER name TYPE text",
    "ALTER TABLE public.dice ALTER name TYPE char(3)",
    "ALTER TABLE public.dice ALTER name TYPE public.citext",
    "ALTER TABLE public.dice ALTER at TYPE date",
    "ALTER TABLE public.dice ALTER at TYPE timestamp",
    "ALTER TABLE public.dice RENAME name TO title",
    "ALTER TABLE public.dice RENAME title TO name",
    "INSERT INTO public.dice VALUES (2, 'b', '2024-01-15')",
    "DELETE FROM public.dice WHERE id = 2",
    "CREATE SCHEMA other AUTHORIZATION demo",
    "CREATE SCHEMA AUTHORIZATION demo",
    "CREATE TABLE other.dice AS SELECT 8 AS id, 'a' AS name, date '2025-01-01' AS at",
    "CREATE TABLE demo.dice AS SELECT 9 AS id, 'a' AS name, date '2025-01-01' AS at",
    "DROP SCHEMA other CASCADE",
    "DROP SCHEMA demo CASCADE",
    "REVOKE SELECT ON public.dice FROM member",
    "GRANT SELECT ON public.dice TO member",
    "ALTER TABLE public.dice ENABLE ROW LEVEL SECURITY",
    "ALTER TABLE public.dice DISABLE ROW LEVEL SECURITY",
    "CREATE POLICY own ON public.dice USING (name = current_setting('app.tenant', true))",
    "DROP POLICY own ON public.dice",
];

async fn random_changes_go_unnoticed(lab: &Lab) {
    let mut owner = raw_client_at(lab.server.port).await;
    let mut reuses = 0;
    for seed in dialogues::seeds(10, 300) {
        let dice = &mut SeededRandom(seed);
        let table = format!("dice_{seed}");
        let start = "DROP SCHEMA IF EXISTS other, demo CASCADE;
            CREATE TABLE dice AS SELECT 1 AS id, 'a'::varchar AS name, timestamptz '2024-01-02 00:00+00' AS at;
            ALTER TABLE dice ADD UNIQUE (id), ADD UNIQUE (name), ADD UNIQUE (at);
            GRANT SELECT ON dice TO member";
        assert_eq!(owner.ask(&start.replace("dice", &table)).await, "CCCCZI");
        let mut clients = [lab.twins().await, lab.twins().await];
        lab.warm_up(&mut clients[0], "SELECT 'control' FROM items")
            .await;
        for twins in &mut clients {
            twins.ask("SET app.tenant = 'a'").await;
        }
        for step in 0..150 {
            let twins = &mut clients[dice.below(2)];
            match dice.below(12) {
                0 => drop(twins.ask(dice.of(SETTINGS)).await),
                1 => drop(owner.ask(&dice.of(CHANGES).replace("dice", &table)).await),
                2..=4 => {
                    let (sql, literals) = dice.of(LOOKUPS);
                    let is_in_transaction = dice.once_in(3);
                    if is_in_transaction {
                        twins.ask("BEGIN").await;
                    }
                    (twins.look_up(&sql.replace("dice", &table), dice.of(literals))).await;
                    if is_in_transaction {
                        twins.ask("COMMIT").await;
                    }
                }
                _ => {
                    let sql = dice.of(READS).replace("dice", &table);
                    let what = format!("seed {seed}, step {step}: {sql}");
                    twins.compare(&dice.of(&FORMS).messages(&sql), &what).await;
                }
            }
        }
        reuses += lab.reuses().await;
    }
    eprintln!("{reuses} reads have reused a plan");
    assert!(reuses > 0);
}
