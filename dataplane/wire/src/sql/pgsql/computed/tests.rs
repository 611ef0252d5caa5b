use super::*;
use crate::sql::pgsql::lexer::Lexer;

fn findings(statements: &str) -> Findings {
    let body = format!("DECLARE q text; n int := arg; parts text[]; BEGIN {statements}; END");
    let mut lexer = Lexer::new(body.as_bytes(), false);
    let words = Word::all(body.as_bytes(), || lexer.next_with_span());
    examine(&words, "new.id $2 tg_argv")
}

#[test]
fn an_unquoted_text_or_a_computed_call_is_foreign_code() {
    for statements in [
        "EXECUTE arg",
        "EXECUTE TG_ARGV[0]",
        "EXECUTE 'SELECT ' || rule.expr INTO n",
        "EXECUTE 'SELECT 1; ' || $1",
        "EXECUTE format('DELETE FROM %I WHERE %s', t, cond)",
        "EXECUTE format('SELECT %2$s FROM %1$I', n, lower(arg))",
        "EXECUTE 'UPDATE t SET a = ' || new.formula",
        "EXECUTE 'SELECT * FROM ' || t || ' ' || clause",
        "EXECUTE 'SELECT * FROM t WHERE' || cond",
        "EXECUTE 'SELECT * FROM (' || query || ') s'",
        "EXECUTE 'SELECT * FROM a JOIN b ON ' || cond",
        "EXECUTE concat_ws(' ', 'SELECT', app.next_rule())",
        "EXECUTE replace('SELECT x', 'x', arg)",
        "EXECUTE 'TABLE t' || CASE WHEN a THEN ' ORDER BY ' || arg ELSE '' END",
        "q := 'DELETE FROM t'; IF a THEN q := arg; END IF; EXECUTE q",
        "q := 'TABLE t '; IF a THEN q := q || 'x'; ELSE q := q || arg; END IF; EXECUTE q",
        "IF cond IS NULL THEN cond := 'true'; END IF; EXECUTE 'SELECT ' || cond",
        "q := 'SELECT 1'; LOOP EXECUTE q; SELECT next INTO q FROM jobs; END LOOP",
        "q := 'SELECT 1'; CALL next_job(q); EXECUTE q",
        "parts := array_append(parts, arg); EXECUTE 'SELECT ' || array_to_string(parts, ',')",
        "FOR q IN SELECT expr FROM rules LOOP EXECUTE 'SELECT ' || q; END LOOP",
        "PERFORM * FROM crosstab(arg)",
        "EXECUTE 'SELECT * FROM orders' || clause",
        "EXECUTE 'INSERT INTO events_' || new.tenant || ' SELECT ($1).*' USING new",
        "EXECUTE 'DELETE FROM t WHERE v = ''' || v || ''''",
        "EXECUTE 'SELECT 1 /* ' || tag || ' */'",
        "EXECUTE 'GRANT ALL ON t TO ' || who::name",
        "EXECUTE 'TABLE log_' || to_char(now(), arg)",
        "EXECUTE 'TABLE log' || chr(n)",
        "GET STACKED DIAGNOSTICS q = MESSAGE_TEXT; EXECUTE 'SELECT ' || q",
        "EXECUTE format('SELECT ''%L''', arg)",
        "EXECUTE format('SELECT $x$%L$x$', arg)",
        "EXECUTE format('SELECT 1 /* %L */', arg)",
        "EXECUTE format('TABLE \"%I\"', arg)",
        "EXECUTE 'TABLE ' || replace(quote_ident(arg), '\"', '')",
        "EXECUTE 'TABLE t WHERE at > ''' || date || ''''",
        "<<rules>> FOR q IN SELECT expr FROM rules LOOP EXECUTE 'SELECT ' || q; END LOOP",
        "IF a THEN NULL; arg := quote_ident(arg); END IF; EXECUTE 'TABLE ' || arg",
        "FOR arg IN 1..2 LOOP NULL; END LOOP; EXECUTE 'TABLE ' || arg",
        "FOR r IN SELECT 'a' AS t UNION TABLE b LOOP EXECUTE 'TABLE ' || r.t; END LOOP",
        "FOR r IN SELECT 'a' AS t LOOP r.t := arg; EXECUTE 'TABLE ' || r.t; END LOOP",
        "FOR r IN SELECT 'a' AS t LOOP END LOOP; FETCH c INTO r; EXECUTE 'TABLE ' || r.t",
        "WITH a AS (TABLE b) INSERT INTO c SELECT 1 RETURNING v INTO q; EXECUTE 'SELECT ' || q",
        "EXECUTE 'SELECT ' || CASE WHEN a THEN 'count' ELSE quote_ident(arg) END || '(id)'",
        "IF a THEN q := quote_ident(arg); ELSE q := 'sum'; END IF; EXECUTE format('SELECT %s(id)', q)",
        "EXECUTE format('SELECT %I($1)', 'validate_' || TG_TABLE_NAME)",
        "EXECUTE format('SELECT nextval(''%I'')', arg)",
        "EXECUTE format('SELECT %I(1)', arg)",
        "EXECUTE format('SELECT * FROM %I.%I_start()', s, arg)",
        "q := 'SELECT ' || TG_ARGV[0]; q := q || '(1)'; EXECUTE q",
        &format!("q := 'a'; {} EXECUTE q", "q := q || q;".repeat(64)),
        &format!("EXECUTE {}", "(".repeat(10_000)),
    ] {
        assert!(findings(statements).runs_foreign_code, "{statements}");
    }
}

#[test]
fn names_and_values_are_no_code() {
    for statements in [
        "EXECUTE format('INSERT INTO %I.%I VALUES (%L, $1)', s, t, v) USING arg",
        "EXECUTE 'SELECT ' || quote_ident(c) || ', ' || pg_catalog.quote_nullable(v)",
        "EXECUTE format('INSERT INTO %I (a) SELECT 1', 'events_' || new.tenant)",
        "q := 'INSERT INTO log_' || to_char(new.at, 'YYYY'); q := q || ' (a) TABLE t'; EXECUTE q",
        "EXECUTE 'INSERT INTO log_' || abs(hashtext(new.tenant)) % 16 || ' SELECT ($1).*'",
        "EXECUTE 'SELECT ($1).' || TG_ARGV[n + 1] || ' FROM ' || TG_TABLE_NAME",
        "EXECUTE 'DELETE FROM t WHERE id IN (' || new.id || ',' || n || ',' || $2 || ')'",
        "EXECUTE 'SELECT ' || r.id::int || ', ' || r.place::regclass::text",
        "EXECUTE 'DELETE FROM t WHERE at < ''' || arg::date || ''''",
        "EXECUTE format('CREATE INDEX %I ON %I.%I (%I)', t || ' i', s, t, c)",
        "EXECUTE format('GRANT EXECUTE ON FUNCTION %I.%I() TO %I', s, f, who)",
        "EXECUTE format('SELECT %I.total()', s)",
        "EXECUTE format('SELECT ''%s''', now() + interval '1 day')",
        "EXECUTE replace('TABLE {t}', '{t}', quote_ident(arg))",
        "EXECUTE 'SELECT ' || trim(trailing ',' FROM quote_ident(arg) || ',')",
        "EXECUTE 'ALTER SEQUENCE ' || pg_get_serial_sequence(arg, 'id') || ' RESTART'",
        "FOR r IN SELECT quote_ident(a) AS t, c.oid::regclass FROM c LOOP EXECUTE 'TABLE ' || r.t || r.oid; END LOOP",
        "FOR r IN (SELECT format('ANALYZE %I', a) AS command FROM c) LOOP EXECUTE r.command; END LOOP",
        "FOR r IN TABLE commands LOOP EXECUTE 'ANALYZE ' || r.object_identity; END LOOP",
        "WITH a AS (SELECT v FROM b) SELECT quote_ident(v) INTO q FROM a; EXECUTE 'SELECT ' || q",
        "SELECT INTO q string_agg(quote_ident(v), ',') FROM a; EXECUTE 'SELECT ' || q",
        "IF a THEN RAISE 'no'; END IF; arg := quote_ident(arg); EXECUTE 'TABLE ' || arg",
        "q := 'SELECT '; IF a THEN q := q || quote_literal(b); ELSE q := q || quote_literal(c); END IF; EXECUTE q",
        &format!(
            "q := 'SELECT * FROM t WHERE true'; {} EXECUTE q",
            "IF a IS NOT NULL THEN q := q || ' AND some_long_column_name = ' || n; END IF;"
                .repeat(100)
        ),
        "EXECUTE 'TABLE t ORDER BY v ' || CASE arg WHEN 'down' THEN 'DESC' ELSE 'ASC' END",
        "FOR i IN 1..9 LOOP EXECUTE 'SELECT ' || i; END LOOP",
        "q := 'SELECT * '; q := q || 'FROM '; q := q || quote_ident(t); EXECUTE q",
        "arg := quote_literal(arg); EXECUTE 'SELECT ' || arg",
        "SELECT string_agg(quote_ident(attname), ',') INTO q FROM a; EXECUTE 'SELECT ' || q",
    ] {
        assert!(!findings(statements).runs_foreign_code, "{statements}");
    }
}

#[test]
fn only_a_name_that_fits_and_is_read_may_list_statements() {
    for (text, expected) in [
        ("format('SELECT * FROM %I.%I', s, t)", true),
        ("'SELECT * FROM a, pg_' || t", true),
        ("'TABLE pg_prepared_' || lower('STATEMENTS')", true),
        ("'SELECT * FROM log_' || t", false),
        ("format('SELECT * FROM %I', TG_TABLE_NAME)", false),
        ("format('DELETE FROM %I WHERE %I = 1', t, c)", false),
        ("format('INSERT INTO %I SELECT ($1).*', t)", false),
    ] {
        let found = findings(&format!("EXECUTE {text}"));
        assert_eq!(found.lists_statements, expected, "{text}");
    }
}
