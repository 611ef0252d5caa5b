//! Bodies in SQL and PL/pgSQL.

use super::fields::{FunctionAliases, Selection};
use super::lexer::Lexer;
use super::questions::{asks_role, is_role_parameter};
use super::{SessionChange, composed, functions, plain};
use crate::sql::code::{Code, Cursor, Word, lower};
use crate::sql::token::Token;
use crate::sql::{CodeEffects, Effects, Lifelong, Suspect};

/// Statements that change data.
const WRITES: &[&str] = &[
    "alter",
    "analyse",
    "analyze",
    "call",
    "checkpoint",
    "cluster",
    "comment",
    "copy",
    "create",
    "drop",
    "grant",
    "import",
    "lock",
    "notify",
    "reassign",
    "refresh",
    "reindex",
    "revoke",
    "security",
    "truncate",
];

/// The origin of a scanned text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Body,
    /// The body's literals, which an EXECUTE may run.
    Literals,
    /// Like `Literals`, in a body where a leading SET may belong to an UPDATE in another literal.
    Clauses,
}

/// Reads the body of a function, a procedure or a `DO` block.
#[must_use]
pub fn read_pgsql_code(body: &[u8]) -> Code {
    let mut code = Code::default();
    let words = read(body, Source::Body, &mut code);
    let is_level = |word: &[u8]| word.eq_ignore_ascii_case(b"client_min_messages");
    let mut parts = body.split(|byte| !byte.is_ascii_alphabetic() && *byte != b'_');
    code.effects.hides_warnings |= parts.any(is_level);
    code.names = super::names::of_body(body);
    let inserts = |here| composed::insert(here).is_some();
    if code.effects.suspects.has_dynamic_sql() || Cursor::all(&words).any(inserts) {
        code.names.open();
    }
    // A computed name may be `pg_prepared_statements`.
    code.effects.lists_statements |= code.effects.suspects.has(&Suspect::Anything)
        || code.names.keys().is_none()
            && (composed::texts(&words).iter()).any(|text| composed::reads_table(text));
    code.finished()
}

/// Notes each `x.f` in the body of an SQL function as a call, which it is if `x` is a parameter.
pub fn note_pgsql_fields(body: &[u8], code: &mut Code) {
    let mut lexer = Lexer::new(body, false);
    let words = Word::all(body, || lexer.next_with_span());
    let fields = Cursor::all(&words).filter(|here| here.is(-1, b'.') && !here.is(1, b'('));
    for name in fields.filter_map(|here| here.name(0)) {
        code.calls.push(name.into());
        if plain::is_stateful(name) {
            note_pgsql_call(name, code);
        }
    }
}

/// Notes the effects of the built-in function `name`, if there is one. The arguments are not known.
pub fn note_pgsql_call(name: &str, code: &mut Code) {
    code.effects.needs_reset |= plain::is_stateful(name);
    code.effects.reads_settings |= matches!(
        name,
        "current_setting" | "current_schema" | "current_schemas" | "current_user" | "pg_has_role"
    ) || name.starts_with("show_config_by_name");
    let effects = functions::lookup(name.as_bytes()).map_or(Effects::NONE, |call| {
        code.effects.writes |= call.writes && !call.effects.contains(Effects::SET_CONFIG);
        call.effects
    });
    code.effects.reads_numbers |= effects.contains(Effects::LAST_INSERT_ID);
    code.stores_id |= name == "pg_backend_pid";
    code.effects.lists_statements |= functions::lists_statements(name.as_bytes());
    code.effects.writes |= asks_role(name);
    if name.starts_with("set_config") {
        code.effects.keep(Lifelong::Setting);
    } else if name == "set_limit" {
        note_setting("pg_trgm.similarity_threshold".into(), &mut code.effects);
    } else if effects.intersects(Effects::LOCK | Effects::MAY_UNPIN) {
        code.effects.suspects.add(Suspect::AdvisoryLock);
    } else if effects.contains(Effects::CALLS_UNKNOWN) || functions::runs_text(name.as_bytes()) {
        code.effects.suspects.add(Suspect::Anything);
    } else if effects.contains(Effects::SEED) {
        code.effects.keep(Lifelong::OtherState);
    } else if effects.contains(Effects::HIDDEN) && name != "pg_backend_pid" {
        code.effects.keep(Lifelong::Library);
    }
}

/// Whether a call of this name is taken for a built-in function, without a look at the catalog.
#[must_use]
pub fn is_pgsql_builtin(name: &str) -> bool {
    functions::is_harmless(name.as_bytes()) || functions::lookup(name.as_bytes()).is_some()
}

/// Notes the effects of `body` in `code`, and returns its words.
fn read<'b>(body: &'b [u8], source: Source, code: &mut Code) -> Vec<Word<'b>> {
    let mut lexer = Lexer::new(body, false);
    let words = Word::all(body, || lexer.next_with_span());
    if lexer.has_escaped_names() {
        code.effects.keep(Lifelong::Unreadable);
    }
    let aliases = FunctionAliases::of(Cursor::all(&words));
    let mut selection = Selection::default();
    for here in Cursor::all(&words) {
        // Between literals, `$` stands for a computed part, which before a dot is a schema.
        selection = if source != Source::Body && here.is(0, b'$') {
            Selection::Outside
        } else {
            selection.after(here.token(0))
        };
        code.effects.needs_reset |= plain::begins_state(here);
        if source != Source::Body && is_composed_call(here) {
            (code.effects.suspects).extend([Suspect::ComposedCall, Suspect::Anything]);
        }
        let Some(name) = here.name(0) else {
            continue;
        };
        if name == "pg_temp" {
            code.effects.suspects.add(Suspect::Temporary);
        }
        let setting = here.string(2).filter(|_| name == "current_setting");
        code.effects.writes |= asks_role(name) || setting.is_some_and(is_role_parameter);
        code.effects.lists_statements |= name == "pg_prepared_statements";
        if here.is(1, b'(') || selection == Selection::Field || aliases.may_be_call(here) {
            call(here, name, source, code);
        } else if source != Source::Body && plain::is_stateful(name) {
            // Another literal may have the parentheses.
            note_pgsql_call(name, code);
        }
        match (here.word(0), here.word(1)) {
            _ if here.is(-1, b'.') => {}
            ("execute", "function" | "procedure" | "on") => {}
            ("execute", _) => execute(here, source, code),
            _ => keyword(here, source, &mut code.effects),
        }
    }
    if source == Source::Body && code.effects.suspects.has_dynamic_sql() {
        (code.effects.writes, code.effects.sets_locally) = (true, true);
        let texts = composed::texts(&words);
        let has_clauses = texts.iter().any(|text| composed::lacks_set_clause(text));
        let source = if has_clauses {
            Source::Clauses
        } else {
            Source::Literals
        };
        for text in &texts {
            read(text, source, code);
        }
    }
    words
}

fn call(here: Cursor<'_>, name: &str, source: Source, code: &mut Code) {
    let is_qualified = here.is(-1, b'.');
    let before = if is_qualified { "." } else { here.word(-1) };
    let is_plain = !here.word(0).is_empty();
    if is_plain && functions::is_grammar(name.as_bytes(), before.as_bytes()) || before == "into" {
        return;
    }
    if source != Source::Body && here.is(-1, b'%') {
        return;
    }
    if name == "current_setting" {
        note_read_setting(here, &mut code.effects);
    }
    if name == "pg_backend_pid" {
        code.note_connection_id(here);
    } else if name == "set_config" {
        set_config(here, &mut code.effects);
    } else {
        code.calls.push(name.into());
        note_pgsql_call(name, code);
    }
}

/// Notes the setting of the `current_setting()` at `here`, unless the code has set it before.
fn note_read_setting(here: Cursor<'_>, code: &mut CodeEffects) {
    let setting = here.string(2).map(lower).map(Suspect::Setting);
    (code.read_settings).extend(setting.filter(|setting| !code.suspects.has(setting)));
}

fn set_config(here: Cursor<'_>, code: &mut CodeEffects) {
    let is_whole = here.is(3, b',') || here.is(3, b':') && here.is(6, b',');
    let name = here.string(2).filter(|_| is_whole).map(lower);
    let is_local = plain::is_local_set_config(here);
    // The last argument may be an expression that is true.
    code.sets_locally = true;
    code.hides_warnings |= name.is_none();
    match name {
        _ if is_local => code.names_settings |= name.is_none_or(|name| name.contains('.')),
        // `format()` may complete the name.
        Some(name) if !name.is_empty() => note_setting(name.into(), code),
        _ => code.keep(Lifelong::Setting),
    }
}

/// Notes a change of the setting `name` that outlasts the transaction.
fn note_setting(name: String, code: &mut CodeEffects) {
    match name.as_str() {
        "seed" => code.keep(Lifelong::OtherState),
        // Its value does not tell whether it was set.
        "session_authorization" => code.suspects.add(Suspect::Anything),
        _ => match SessionChange::unread(name) {
            SessionChange::Unread(name) => code.suspects.add(Suspect::Setting(name.into())),
            SessionChange::Local(_) => {}
            _ => code.keep(Lifelong::Setting),
        },
    }
}

/// Reads the SET or RESET that begins at `verb`.
fn set(verb: Cursor<'_>, code: &mut CodeEffects) {
    let is_scoped = verb.word(1) == "session" && !verb.is(2, b'.');
    let first = verb.after(1 + usize::from(is_scoped));
    let mut name = first.name(0).unwrap_or_default().to_owned();
    let mut end = first.after(1);
    while end.is(0, b'.') {
        name = format!("{name}.{}", end.name(1).unwrap_or("?"));
        end = end.after(2);
    }
    let is_whole = end.is(0, b'=') || end.is(0, b';') || matches!(end.word(0), "to" | "from");
    let name = match name.as_str() {
        "all" => return code.suspects.add(Suspect::Setting("".into())),
        "characteristics" => return code.suspects.add(Suspect::Anything),
        "authorization" => "session_authorization",
        "names" => "client_encoding",
        "role" => "role",
        "schema" => "search_path",
        "time" => "timezone",
        name if is_whole => name,
        _ => "",
    };
    note_setting(name.into(), code);
}

/// Whether the parenthesis at `open` follows a computed name, and holds arguments. That of
/// `INTO %I (…)` or `ON %I.log_%s (…)` holds columns.
fn is_composed_call(open: Cursor<'_>) -> bool {
    const BEFORE_COLUMNS: [&str; 8] = [
        "exists",
        "into",
        "on",
        "references",
        "table",
        "using",
        "view",
        "with",
    ];
    /// The most tokens of a composed name.
    const LONGEST: isize = 10;
    // `%I`, `%1$I`, or the operand that `composed` has put between two literals.
    let is_numbered = open.is(-2, b'$') && open.is(-4, b'%');
    let is_computed = open.is(-2, b'%') || is_numbered || open.is(-1, b'$');
    if !open.is(0, b'(') || !is_computed {
        return false;
    }
    let is_in_name = |at: &isize| match open.token(*at) {
        Token::Symbol(symbol) => b".%$".contains(&symbol),
        _ => !matches!(open.word(*at), "select" | "from" | "where" | "values"),
    };
    let mut name = (1..=LONGEST).map(|back| -back).take_while(is_in_name);
    !name.any(|at| BEFORE_COLUMNS.contains(&open.word(at)))
}

/// Whether the CREATE at `here` makes an object whose schema decides if it is temporary.
fn creates_in_schema(here: Cursor<'_>) -> bool {
    let is_kind = |word| matches!(word, "function" | "sequence" | "table" | "type" | "view");
    let words = [1, 2, 3].map(|offset| here.word(offset));
    words.into_iter().any(is_kind) && !words.contains(&"temp") && !words.contains(&"temporary")
}

/// The parenthesis that closes the one at `open`.
pub(super) fn closing(open: Cursor<'_>) -> Option<Cursor<'_>> {
    let mut depth = 0;
    open.nearby().find(|here| {
        depth += i32::from(here.is(0, b'(')) - i32::from(here.is(0, b')'));
        depth == 0
    })
}

/// Whether the SET that begins a text may be the clause of an UPDATE or ALTER.
fn may_be_clause(set: Cursor<'_>) -> bool {
    set.at == 0 && !set.is(2, b'.') && !matches!(set.word(1), "role" | "session")
}

fn keyword(here: Cursor<'_>, source: Source, code: &mut CodeEffects) {
    let before = here.word(-1);
    let word = here.word(0);
    let next = here.word(1);
    let begins = here.begins_statement();
    let has_argument = here.string(1).is_some();
    let has_operand = source != Source::Body && (here.is(1, b'%') || here.is(1, b'$'));
    code.writes |= begins && WRITES.contains(&word);
    match word {
        "insert" | "update" | "delete" | "merge" => code.writes = true,
        "share" if matches!(before, "for" | "key") => code.writes = true,
        "current_user" | "current_role" | "current_schema" | "user" => code.reads_settings = true,
        "set" if begins && next == "local" => {
            code.sets_locally = true;
            code.names_settings |= here.is(3, b'.');
        }
        "set" if matches!(next, "constraints" | "transaction") => {}
        "set" if source == Source::Clauses && may_be_clause(here) => {}
        "set" | "reset" if begins => set(here, code),
        // The full check also notices that the proxy's prepared statements are gone.
        "discard" | "deallocate" if begins => code.suspects.add(Suspect::Anything),
        "listen" | "unlisten" if begins => code.suspects.add(Suspect::Listen),
        "prepare" if begins => code.suspects.add(Suspect::Prepare),
        "load" if begins && (has_argument || has_operand) => code.keep(Lifelong::Library),
        "do" if begins && (has_argument || has_operand || next == "language") => {
            code.keep(Lifelong::Unreadable)
        }
        "do" if begins && !matches!(next, "nothing" | "update") => {
            code.suspects.add(Suspect::Anything)
        }
        "create" if begins && creates_in_schema(here) => code.suspects.add(Suspect::Created),
        "hold" if before == "with" => code.suspects.add(Suspect::HoldCursor),
        "temp" | "temporary"
            if matches!(before, "create" | "replace" | "local" | "global" | "into")
                && (before != "into" || here.name(1).is_some_and(|next| next != "from"))
                && !is_dropped_at_commit(here) =>
        {
            code.suspects.add(Suspect::Temporary);
        }
        "pg_settings" if before == "update" || here.word(-3) == "update" => {
            code.keep(Lifelong::Setting)
        }
        "pg_settings" => code.reads_settings = true,
        _ => {}
    }
    // `UPDATE pg_catalog.pg_settings`.
    if word == "pg_catalog" && here.word(2) == "pg_settings" {
        keyword(here.after(2), source, code);
    }
}

/// Reads the text of the EXECUTE at `here`.
fn execute(here: Cursor<'_>, source: Source, code: &mut Code) {
    let constant = constant_of_execute(here).filter(|_| source == Source::Body);
    if let Some(text) = composed::insert(here).as_deref().or(constant) {
        read(text, Source::Literals, code);
    } else if composed::is_quoted_statement(here.after(1)) {
        code.effects.suspects.add(Suspect::Composed);
    } else {
        code.effects.suspects.add(Suspect::Anything);
    }
}

fn is_dropped_at_commit(here: Cursor<'_>) -> bool {
    let mut statement = here.nearby().take_while(|here| !here.is(0, b';'));
    statement.any(|here| [0, 1, 2].map(|offset| here.word(offset)) == ["on", "commit", "drop"])
}

/// Whether `format()` fills only names and values into this `text`.
pub(super) fn quotes_all_arguments(text: &[u8]) -> bool {
    let mut parts = text.split(|byte| *byte == b'%').skip(1);
    parts.all(|part| matches!(part.first(), Some(b'I' | b'L')))
}

/// The text of `EXECUTE 'text'`, or of `EXECUTE format('text', …)` where only names and values are
/// filled in. `None` if the EXECUTE may run any statement.
fn constant_of_execute(here: Cursor<'_>) -> Option<&[u8]> {
    let is_format = here.word(1) == "format" && here.is(2, b'(');
    let text = here.string(if is_format { 3 } else { 1 })?;
    let mut end = here.after(2);
    if is_format {
        if !quotes_all_arguments(text) || !(here.is(4, b',') || here.is(4, b')')) {
            return None;
        }
        end = closing(end)?.after(1);
    }
    let is_whole = end.is(0, b';') || matches!(end.word(0), "using" | "into" | "loop");
    // The text's quotes are doubled unless it is dollar-quoted, and the token does not tell which.
    let is_plain = !text.contains(&b'\'') && !text.contains(&b'\\');
    (is_whole && is_plain).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effects(body: &str) -> CodeEffects {
        read_pgsql_code(body.as_bytes()).effects
    }

    #[test]
    fn what_no_question_shows_pins_for_life() {
        for body in [
            "BEGIN PERFORM set_config('app.' || k, t, false); END",
            "SELECT pg_backend_pid() FROM t WHERE pid = pg_backend_pid()",
            "UPDATE pg_catalog.pg_settings SET setting = 'a'",
            "BEGIN EXECUTE 'SET ' || name || ' = 1'; END",
            "BEGIN EXECUTE 'SET app.user_' || name || ' = 1'; END",
            "BEGIN EXECUTE format('SET app.%I = 1', name); END",
            "BEGIN EXECUTE format('SELECT set_config(''app.%s'', $1, false)', name); END",
            "BEGIN q := format('RESET %s', name); EXECUTE q; END",
            "BEGIN EXECUTE format('SELECT %I($1, $2, false)', 'set_config'); END",
            "BEGIN IF TG_OP = 'UPDATE' THEN EXECUTE 'SET ' || v; END IF; END",
            "BEGIN EXECUTE 'SELECT setseed(' || v || ')'; END",
            "BEGIN EXECUTE 'DO $x$ BEGIN ' || v || ' END $x$'; END",
            "BEGIN EXECUTE 'LOAD ' || quote_literal(v); END",
            "BEGIN EXECUTE format('DO %L', v); END",
            "BEGIN EXECUTE format('SELECT %I(%L)', 'pg_backup_start', v); END",
        ] {
            assert!(effects(body).keeps.is_some(), "{body}");
        }
    }

    #[test]
    fn other_state_is_suspected_by_its_kind_and_name() {
        for (statements, expected) in [
            (
                "PERFORM set_config('App.T', t, false)",
                r#"Setting("app.t")"#,
            ),
            (
                "PERFORM set_config('a.b'::text, 'a', NOT true)",
                r#"Setting("a.b")"#,
            ),
            (
                "IF x THEN /* c */ SET ROLE limited; END IF",
                r#"Setting("role")"#,
            ),
            ("SET SESSION TIME ZONE 'UTC'", r#"Setting("timezone")"#),
            ("RESET ALL", r#"Setting("")"#),
            ("CREATE TEMP TABLE t (i int)", "Temporary"),
            ("CREATE TABLE pg_temp.t (i int)", "Temporary Created"),
            ("CREATE TABLE work AS TABLE t", "Created"),
            ("EXECUTE format('CREATE TABLE %I.%I ()', s, t)", "Created"),
            ("EXECUTE 'CREATE TABLE ' || t || ' ()'", "Created Anything"),
            (
                "EXECUTE 'INSERT INTO log_' || t || ' (a) VALUES (1)'",
                "Anything",
            ),
            (
                "c := 'f'; EXECUTE 'INSERT INTO t SELECT ' || c || '()'",
                "ComposedCall Anything",
            ),
            (
                "EXECUTE 'INSERT INTO log VALUES (' || quote_literal(v) || ')'",
                "Composed",
            ),
            ("EXECUTE 'TABLE ' || quote_ident(t)", "Composed"),
            ("EXECUTE quote_ident(t) || ' news'", "Anything"),
            ("EXECUTE v USING 'a'", "Anything"),
            (
                "FOR r IN SELECT q FROM jobs LOOP EXECUTE r.q; END LOOP",
                "Anything",
            ),
            (
                "EXECUTE format('UPDATE %I SET a = 1', t) || ' WHERE c = ' || quote_literal(v)",
                "Composed",
            ),
            ("SELECT 1 INTO TEMP t", "Temporary"),
            ("PERFORM pg_advisory_lock(1)", "AdvisoryLock"),
            (
                "EXECUTE 'DECLARE c CURSOR WITH HOLD FOR SELECT 1'",
                "HoldCursor",
            ),
            (
                "EXECUTE format('SET search_path TO %I', s)",
                r#"Setting("search_path")"#,
            ),
            (
                "EXECUTE 'SE' || 'T a.b = ' || v",
                r#"Setting("a.b") Anything"#,
            ),
            (
                "EXECUTE E'SELECT 1;\\nSET a.b = ' || v",
                r#"Setting("a.b") Anything"#,
            ),
            (
                "a := 'TABLE '; q := a || t; EXECUTE q; LISTEN news",
                "Listen Anything",
            ),
            ("PERFORM * FROM crosstab(q)", "Anything"),
            ("EXECUTE format('SELECT %I(1)', q)", "ComposedCall Anything"),
            ("EXECUTE format('SELECT %L AS n', q) || r", "Anything"),
            ("EXECUTE 'SET LOCAL work_mem = ' || v", "Anything"),
            (
                "EXECUTE 'SELECT set_config(''a.b'', ' || quote_literal(v) || ', true)'",
                "Composed",
            ),
            (
                "EXECUTE 'TABLE ' || t; RAISE NOTICE 'reset of % is done', t",
                "Anything",
            ),
            (
                "IF action = 'load' THEN EXECUTE 'TABLE ' || t; END IF",
                "Anything",
            ),
            (
                "q := 'DELETE FROM t'; IF a THEN q := 'TABLE t'; END IF; EXECUTE q",
                "Anything",
            ),
            (
                "EXECUTE 'UPDATE ' || quote_ident(t) || ' SET ' || c || ' = 1'",
                "Anything",
            ),
            (
                "EXECUTE format('UPDATE %I ' || 'SET a = $1', t)",
                "Anything",
            ),
            ("EXECUTE 'UPDATE t '\n 'SET a = ' || v::int", "Anything"),
            (
                "q := 'UPDATE ' || t; q := q || ' SET a = 1'; EXECUTE q",
                "Anything",
            ),
            (
                "c := 'SET a = 1'; EXECUTE concat('UPDATE ', t, c)",
                "Anything",
            ),
            (
                "EXECUTE 'ALTER ROLE ' || r || ' SET search_path = app'",
                "Anything",
            ),
            (
                "EXECUTE format('CREATE INDEX ON %I (%s)', t, c)",
                "Anything",
            ),
            (
                "EXECUTE 'CREATE TEMP TABLE ' || t || ' ()'",
                "Temporary Anything",
            ),
        ] {
            let body = format!("DECLARE a text; c text; q text; BEGIN {statements}; END");
            let code = effects(&body);
            let found = Vec::from_iter(code.suspects.iter().map(|it| format!("{it:?}")));
            assert_eq!(
                (code.keeps, &*found.join(" ")),
                (None, expected),
                "{statements}"
            );
        }
        let code = read_pgsql_code(b"BEGIN EXECUTE 'SELECT mine(' || v::int || ')'; END");
        assert!(code.effects.writes && code.calls.contains(&"mine".into()));
    }

    #[test]
    fn words_in_other_places_keep_nothing() {
        for body in [
            "SELECT count(*) FROM t WHERE v = 'on hold' -- set temp",
            "BEGIN UPDATE t SET v = 1; END",
            "INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET a = 2",
            "DECLARE temp int; load int; BEGIN load := 1; SELECT 1 INTO temp FROM t; END",
            "BEGIN SET LOCAL work_mem = '1GB'; SET CONSTRAINTS ALL DEFERRED; END",
            "BEGIN PERFORM set_config('app.t', f(a, b), true); END",
            "CREATE TEMP TABLE t (i int) ON COMMIT DROP",
            "SELECT pg_advisory_xact_lock(1)",
            "INSERT INTO log VALUES (pg_backend_pid())",
            "SELECT query FROM pg_stat_activity WHERE pid = pg_backend_pid()",
            "BEGIN EXECUTE format('INSERT INTO %I.%I (a) VALUES ($1)', s, t) USING new.a; END",
        ] {
            let code = effects(body);
            assert!(code.keeps.is_none() && code.suspects.is_empty(), "{body}");
        }
    }

    #[test]
    fn an_insert_is_plain_if_only_its_table_is_computed() {
        for (text, is_plain) in [
            ("format('INSERT INTO %I.%I (a) VALUES ($1)', s, t)", true),
            (
                "'INSERT INTO a.' || quote_ident(t) || ' SELECT ($1).*'",
                true,
            ),
            ("format('INSERT INTO %I (%I) VALUES ($1)', t, c)", false),
            ("format('INSERT INTO %I SELECT %I', t, c)", false),
            ("format('INSERT INTO %I TABLE %I', t, c)", false),
            ("format('INSERT INTO %I VALUES (%L)', t, v)", false),
            ("format('INSERT INTO %s DEFAULT VALUES', t)", false),
            ("'INSERT INTO ' || t || ' DEFAULT VALUES'", false),
            ("format('INSERT INTO %I SELECT setseed(0)', t)", false),
            ("format('INSERT INTO %I TABLE a; LISTEN b', t)", false),
            ("format('UPDATE %I SET a = 1', t)", false),
        ] {
            let code = read_pgsql_code(format!("BEGIN EXECUTE {text} USING new; END").as_bytes());
            assert_eq!(
                !code.effects.needs_reset && code.effects.suspects.is_empty(),
                is_plain,
                "{text}"
            );
            assert!(code.effects.writes && code.names.keys().is_none(), "{text}");
        }
    }

    #[test]
    fn a_computed_table_that_is_read_may_list_statements() {
        for (text, expected) in [
            ("format('SELECT * FROM %I.%I', s, t)", true),
            ("'TABLE ' || quote_ident(t)", true),
            ("'DELETE FROM ' || t", true),
            ("format('DELETE FROM %I WHERE %I = 1', t, c)", false),
            ("format('INSERT INTO %I SELECT ($1).*', t)", false),
            ("'SELECT * FROM orders'", false),
        ] {
            let code = read_pgsql_code(format!("BEGIN EXECUTE {text}; END").as_bytes());
            assert_eq!(code.effects.lists_statements, expected, "{text}");
        }
    }

    #[test]
    fn calls_writes_and_reads_are_noted() {
        let code = read_pgsql_code(b"SELECT App.\"Tenant\"(), current_setting('a.b'), lastval()");
        assert!(code.calls.contains(&"tenant".into()));
        let code = code.effects;
        assert!(code.reads_settings && code.reads_numbers && !code.names_settings);
        assert!(code.read_settings.has(&Suspect::Setting("a.b".into())));
        assert!(!effects("SELECT a FROM t").writes);
        assert!(effects("SELECT a FROM t FOR SHARE").writes);
        assert!(effects("SELECT NOT pg_is_in_recovery()").writes);
        assert!(effects("SELECT current_setting('in_hot_standby')").writes);
        assert!(effects("SET LOCAL app.t = 1").names_settings);
    }
}
