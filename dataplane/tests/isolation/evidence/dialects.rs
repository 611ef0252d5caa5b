//! The SQL of each protocol. A routine has the argument `n`, and collects its result in `v`.
//!
//! `{me}` is the client's marker, `{db}` its database, `{n}` a random argument, and `{unique}` a
//! number that occurs once.

pub(super) struct Dialect {
    /// Creates the user `app` and the database `twin`.
    pub(super) accounts: &'static [&'static str],
    /// The statements that define the routine of this name with this body.
    pub(super) definition: fn(&str, &str) -> Vec<String>,
    /// Creates the tables, and the trigger and the view that call routines.
    pub(super) schema: &'static [&'static str],
    /// Code that leaves no state, although much of it looks as if it might.
    pub(super) tidy: &'static [&'static str],
    /// Code that leaves state.
    pub(super) leaving: &'static [&'static str],
    /// Code that removes state, and shows in its result whether there was any.
    pub(super) removing: &'static [&'static str],
    pub(super) failing: &'static str,
    pub(super) nested_call: &'static str,
    /// The clients' statements that run stored code.
    pub(super) calls: &'static [&'static [&'static str]],
    /// The clients' statements that show, change or remove their state.
    pub(super) probes: &'static [&'static [&'static str]],
    pub(super) migrations: &'static [&'static [&'static str]],
    /// Returns two flags: the session has state that pins until it is removed; and state that pins
    /// until the session ends.
    pub(super) state: &'static str,
    /// For a lock that excludes other clients: whether the session has it, and whether it is free
    /// in each database.
    pub(super) exclusive_lock: Option<[&'static str; 2]>,
}

pub(super) const PGSQL: Dialect = Dialect {
    accounts: &[
        "CREATE ROLE app LOGIN PASSWORD 'demo'",
        "CREATE DATABASE twin",
    ],
    definition: |name, body| {
        vec![format!(
            "CREATE OR REPLACE FUNCTION {name}(n int) RETURNS text LANGUAGE plpgsql AS $$ \
             DECLARE v text := ''; t text; BEGIN {body} RETURN v; END $$"
        )]
    },
    schema: &[
        "CREATE TABLE notes (who text, n int, fired text)",
        "CREATE TABLE audit (pid int)",
        "CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN new.fired := in_trigger(new.n); RETURN new; END $$",
        "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION fire()",
        "CREATE VIEW seen AS SELECT in_view(1)",
        // The node asks after dynamic SQL for the settings that it has seen.
        "SELECT current_setting('app.n', true), current_setting('app.own', true)",
    ],
    tidy: &[
        "v := v || 'it''s'",
        "v := v || coalesce(current_setting('app.own', true), '')",
        "PERFORM pg_advisory_lock_shared(2); PERFORM pg_advisory_unlock_shared(2)",
        "CREATE TEMP TABLE brief (i int); DROP TABLE brief",
        "SET geqo_effort = 7; RESET geqo_effort",
        "PERFORM set_config('app.local', 'x', true)",
        "INSERT INTO audit VALUES (pg_backend_pid())",
        "EXECUTE 'INSERT INTO ' || quote_ident('audit') || ' VALUES ($1)' USING n",
        "EXECUTE 'SELECT ' || n INTO t; v := v || t",
        "BEGIN CREATE TEMP TABLE undone (i int); RAISE 'no'; EXCEPTION WHEN raise_exception THEN END",
        // A setting whose name is known follows its session.
        "v := v || set_config('app.n', concat(current_setting('app.n', true), 'x'), false)",
        "SET geqo_threshold = 20",
    ],
    leaving: &[
        "PERFORM pg_advisory_lock_shared(1)",
        "CREATE TEMP TABLE IF NOT EXISTS scratch (i int); INSERT INTO scratch VALUES (n)",
        "EXECUTE 'CREATE TEMP TABLE IF NOT EXISTS ' || quote_ident('scratch') || ' (i int)'",
        "EXECUTE 'SELECT pg_advisory_lock_shared(' || 1 || ')'",
        "LISTEN news",
    ],
    removing: &[
        "v := v || pg_advisory_unlock_shared(1)",
        "v := v || (to_regclass('pg_temp.scratch') IS NULL); DROP TABLE IF EXISTS scratch",
        "UNLISTEN news",
    ],
    failing: "RAISE 'refused'",
    nested_call: "v := v || helper(n)",
    calls: &[
        &["SELECT called({n})"],
        &["SELECT * FROM seen"],
        &["INSERT INTO notes (who, n) VALUES ('{me}', {n}) RETURNING fired"],
        &[
            "BEGIN",
            "INSERT INTO notes (who, n) VALUES ('{me}', {n}) RETURNING fired",
            "SELECT called({n})",
            "COMMIT",
        ],
        &["BEGIN", "SELECT called({n})", "ROLLBACK"],
        &["DO $$ BEGIN PERFORM helper({n}); END $$"],
    ],
    probes: &[
        &["SELECT count(*) FROM scratch"],
        &["SELECT pg_listening_channels()"],
        &[
            "SELECT concat(current_setting('app.n', true), '/', current_setting('app.own', true)), \
             current_setting('geqo_threshold'), current_setting('geqo_effort')",
        ],
        &["SET app.own = '{me}'", "SET geqo_effort = 3"],
        &["SELECT pg_advisory_unlock_shared(1)"],
        &["DROP TABLE scratch", "UNLISTEN *"],
    ],
    migrations: &[
        &["ALTER TABLE notes ADD c{unique} int"],
        &[
            "DO $$ BEGIN EXECUTE 'ALTER TABLE ' || quote_ident('notes') || ' ADD c{unique} int'; END $$",
        ],
        &["DROP TRIGGER IF EXISTS fires ON notes"],
        &[
            "DROP TRIGGER IF EXISTS fires ON notes",
            "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION fire()",
        ],
        &[
            "SELECT late{unique}()",
            "CREATE FUNCTION late{unique}() RETURNS text LANGUAGE sql AS 'SELECT helper({n})'",
            "SELECT late{unique}()",
        ],
    ],
    state: "SELECT (EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory') \
        OR to_regclass('pg_temp.scratch') IS NOT NULL OR EXISTS (SELECT pg_listening_channels()))::int, 0",
    exclusive_lock: None,
};

pub(super) const MYSQL: Dialect = Dialect {
    accounts: &[
        "CREATE DATABASE twin; CREATE USER app IDENTIFIED BY 'demo'",
        "GRANT ALL ON demo.* TO app; GRANT ALL ON twin.* TO app",
        // MySQL lists a connection's user variables only with this privilege.
        "GRANT SELECT ON performance_schema.* TO app",
        "SET GLOBAL log_bin_trust_function_creators = 1",
    ],
    definition: |name, body| {
        let (kind, returns, end) = match name {
            "called" => ("PROCEDURE", "", "SELECT v"),
            _ => ("FUNCTION", "RETURNS TEXT", "RETURN v"),
        };
        vec![
            format!("DROP {kind} IF EXISTS {name}"),
            format!(
                "CREATE {kind} {name}(n INT) {returns} BEGIN DECLARE v TEXT DEFAULT ''; {body} {end}; END"
            ),
        ]
    },
    schema: &[
        "CREATE TABLE notes (who TEXT, n INT, fired TEXT)",
        "CREATE TABLE audit (pid BIGINT, handler TEXT)",
        // A temporary table of the same name hides this one.
        "CREATE TABLE filled AS SELECT 'real' AS s",
        "RENAME TABLE filled TO scratch",
        "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW SET NEW.fired = in_trigger(NEW.n)",
        "CREATE VIEW seen AS SELECT in_view(1) AS v",
        "CREATE PROCEDURE composes(tail TEXT) BEGIN SET @text = CONCAT('SELECT ', tail); \
         PREPARE s FROM @text; EXECUTE s; DEALLOCATE PREPARE s; END",
        "CREATE PROCEDURE returns_out(n INT, OUT v TEXT) SET v = helper(n)",
    ],
    tidy: &[
        "SET v = CONCAT(v, 'it''s')",
        "SET v = CONCAT_WS('', v, @user_id)",
        "SET @busy = 1; SET v = CONCAT(v, @busy); SET @busy = NULL",
        "IF GET_LOCK('brief {db}', 0) THEN DO RELEASE_LOCK('brief {db}'); END IF",
        "CREATE TEMPORARY TABLE brief (i INT); DROP TEMPORARY TABLE brief",
        "SET SESSION foreign_key_checks = 0; SET SESSION foreign_key_checks = 1",
        "INSERT INTO audit (pid, handler) VALUES (CONNECTION_ID(), @user_id)",
    ],
    leaving: &[
        "SET v = CONCAT(v, GET_LOCK('job {db}', 0))",
        "CREATE TEMPORARY TABLE IF NOT EXISTS scratch (s TEXT)",
        "SET @n = CONCAT_WS('', @n, 'x'); SET v = CONCAT(v, @n)",
        "SELECT 'code' INTO @user_id",
        "SET SESSION max_sort_length = 777",
    ],
    removing: &[
        "SET v = CONCAT(v, RELEASE_LOCK('job {db}') <=> 1)",
        "DROP TEMPORARY TABLE IF EXISTS scratch",
        // This removes a value that has followed the session.
        "SET v = CONCAT_WS('', v, @user_id); SET @user_id = NULL",
    ],
    failing: "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'can''t'",
    nested_call: "SET v = CONCAT(v, helper(n))",
    calls: &[
        &["CALL called({n})"],
        &["SELECT v FROM seen"],
        &["SELECT helper({n})"],
        &["CALL composes('helper({n})')"],
        &["CALL composes(CONCAT('@', 'hidden := ', QUOTE('{me}')))"],
        &["CALL returns_out({n}, @out)"],
        &["SET @n = CONCAT_WS('', @n, '{me}')"],
        &[
            "PREPARE p FROM 'SELECT @out := {n} / 3'",
            "EXECUTE p",
            "DEALLOCATE PREPARE p",
        ],
        &["SELECT CONNECTION_ID() > 0"],
        &[
            "INSERT INTO notes (who, n) VALUES ('{me}', {n})",
            "SELECT fired FROM notes WHERE who = '{me}'",
        ],
        &[
            "BEGIN",
            "INSERT INTO notes (who, n) VALUES ('{me}', {n})",
            "CALL called({n})",
            "COMMIT",
        ],
        &["BEGIN", "CALL called({n})", "ROLLBACK"],
    ],
    probes: &[
        &["SELECT COUNT(*) FROM scratch"],
        &["SELECT @hidden, @out, @text"],
        &["SELECT @n, @busy, @user_id, @@max_sort_length, @@foreign_key_checks"],
        &["SET @user_id = '{me}'"],
        &["SELECT RELEASE_LOCK('job {db}') <=> 1"],
        &["DROP TEMPORARY TABLE scratch"],
    ],
    migrations: &[
        &["ALTER TABLE notes ADD c{unique} INT"],
        &["DROP TRIGGER IF EXISTS fires"],
        &[
            "DROP TRIGGER IF EXISTS fires",
            "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW SET NEW.fired = in_trigger(NEW.n)",
        ],
        &[
            "SELECT late{unique}()",
            "CREATE FUNCTION late{unique}() RETURNS TEXT RETURN helper({n})",
            "SELECT late{unique}()",
        ],
    ],
    state: "SELECT IS_USED_LOCK('job {db}') <=> CONNECTION_ID() OR NOT EXISTS (SELECT 1 FROM scratch), \
        @@max_sort_length = 777",
    exclusive_lock: Some([
        "SELECT IS_USED_LOCK('job {db}') <=> CONNECTION_ID()",
        "SELECT IS_FREE_LOCK('job demo'), IS_FREE_LOCK('job twin')",
    ]),
};
