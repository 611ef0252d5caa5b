//! The DDL that has passed through this node since a database's catalog was read, and the statements
//! whose verdict it puts in doubt.
//!
//! Most DDL causes no doubt, because its new code has no effect on sessions and leads to no code
//! that has. The next routine poll finds such DDL.

use std::collections::HashSet;

use quorumsql_wire::sql::{Definition, NameKey, StatementFacts};

use crate::sharing::catalog::Catalog;

/// The statements in doubt.
#[derive(Debug, Default)]
pub(in crate::sharing) enum Doubted {
    #[default]
    None,
    /// The statements that have one of these names.
    Naming(HashSet<NameKey>),
    All,
}

#[derive(Default)]
pub(in crate::sharing) struct UnreadDdl {
    /// All DDL since the last successful attempt began.
    all: Option<Definition>,
    /// The part of `all` that the running attempt may not see.
    newest: Option<Definition>,
    doubted: Doubted,
    /// The ticket whose verdict ends the doubt.
    pub(in crate::sharing) ticket: u64,
}

impl UnreadDdl {
    pub(in crate::sharing) fn add(&mut self, definition: &Definition) {
        self.all.get_or_insert_default().merge(definition);
        self.newest.get_or_insert_default().merge(definition);
    }

    pub(in crate::sharing) fn note_attempt(&mut self) {
        self.newest = None;
    }

    pub(in crate::sharing) fn note_verdict(&mut self) {
        self.all.clone_from(&self.newest);
    }

    /// Whether the last verdict has seen all DDL.
    pub(in crate::sharing) fn is_read(&self) -> bool {
        self.all.is_none()
    }

    /// Decides which statements are in doubt under `catalog`, and returns whether any is.
    pub(in crate::sharing) fn judge(&mut self, catalog: &Catalog) -> bool {
        self.doubted = match &self.all {
            None => Doubted::None,
            Some(all) if catalog.outlasts(all) => Doubted::None,
            Some(all) => (all.targets.keys())
                .filter(|_| catalog.is_read())
                .and_then(|targets| catalog.dependents.reaching(targets.iter().copied()))
                .map_or(Doubted::All, Doubted::Naming),
        };
        !matches!(self.doubted, Doubted::None)
    }

    pub(in crate::sharing) fn concerns(&self, facts: &StatementFacts) -> bool {
        match (&self.doubted, facts.names.keys()) {
            (Doubted::None, _) => false,
            (Doubted::Naming(doubted), Some(names)) => {
                names.iter().any(|name| doubted.contains(name))
            }
            (Doubted::Naming(_), None) | (Doubted::All, _) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_pgsql};

    use super::*;
    use crate::sharing::pgsql::objects;

    fn scan(sql: &str) -> StatementFacts {
        let mut facts = StatementFacts::new();
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        facts
    }

    /// The tables whose writes are in doubt after `ddl`. A trigger of `orders` writes to `log`, one of
    /// `visits` is harmless, and one of `logins` leaves state.
    fn doubted(ddl: &str) -> String {
        let rows = |rows: &[&str]| {
            rows.iter()
                .map(|row| row.split('|').map(String::from).collect())
                .collect()
        };
        let objects = rows(&[
            "f||20001|touch|||f|plpgsql|v||BEGIN RETURN NEW; END|f||",
            "g||20002|note|||f|plpgsql|v||BEGIN INSERT INTO log VALUES (1); END|f||",
            "h||20003|remember|||f|plpgsql|v||BEGIN SET app.last = 1; END|f||",
            "t|write||logins|20004||f|||||f||20003",
        ]);
        let pairs = rows(&["visits|touch|", "orders|note|", "logins|remember|"]);
        let catalog = objects::catalog(&objects, &Vec::new(), &pairs, String::new());
        let mut unread = UnreadDdl::default();
        scan(ddl)
            .definition
            .inspect(|definition| unread.add(definition));
        unread.judge(&catalog);
        let mut tables = vec!["log", "logins", "orders", "visits"];
        tables.retain(|table| unread.concerns(&scan(&format!("DELETE FROM {table}"))));
        tables.join(" ")
    }

    #[test]
    fn an_ordinary_migration_causes_no_doubt() {
        for ddl in [
            "CREATE SCHEMA s CREATE TABLE visits (id serial, at timestamptz DEFAULT now(), v varchar(9))",
            "ALTER TABLE IF EXISTS ONLY s.logins ADD n int DEFAULT 0, ALTER m SET NOT NULL",
            "ALTER TABLE visits ADD FOREIGN KEY (a) REFERENCES orders ON DELETE CASCADE",
            "CREATE UNIQUE INDEX CONCURRENTLY i ON visits (lower(a))",
            "CREATE TRIGGER t BEFORE UPDATE OF a ON s.visits EXECUTE FUNCTION s.touch()",
            "CREATE OR REPLACE FUNCTION s.note() RETURNS trigger AS $$ BEGIN DELETE FROM log; END $$ LANGUAGE plpgsql",
            "DO $$ BEGIN CREATE TYPE mood AS ENUM ('ok'); ALTER TABLE visits ADD m mood; END $$",
            "CREATE TEMP TABLE visits (a int DEFAULT remember())",
            "GRANT CREATE, USAGE ON SCHEMA s TO app; DROP SCHEMA old CASCADE",
            "DO $$ BEGIN EXECUTE format('ALTER TABLE %I.logins ADD n int', s); END $$",
            "DO $$ BEGIN EXECUTE 'SET search_path = ' || s; EXECUTE 'CREATE TABLE ' || t; END $$",
            "CREATE POLICY p ON visits FOR UPDATE USING (true); ALTER TABLE visits ADD n int DEFAULT note()",
            "BEGIN; INSERT INTO visits VALUES (1) ON CONFLICT DO NOTHING; COMMIT",
        ] {
            assert_eq!(doubted(ddl), "", "{ddl}");
        }
    }

    #[test]
    fn what_shows_no_ddl_defines_nothing() {
        for sql in [
            "DO $$ BEGIN EXECUTE 'SELECT count(*) FROM ' || quote_ident(t) INTO n; END $$",
            "DO $$ BEGIN EXECUTE 'SELECT remember() FROM view WHERE ' || a; END $$",
            "DO $$ BEGIN EXECUTE a; END $$",
            "DO $$ BEGIN EXECUTE 'CREATE TEMP TABLE ' || t || ' ()'; END $$",
            "DO 'BEGIN PERFORM ''a''; END'",
            "DO LANGUAGE plperl $$ return $$",
            "DROP POLICY IF EXISTS p ON visits; DROP FUNCTION remember CASCADE",
            "LOCK TABLE logins; TRUNCATE logins; CREATE STATISTICS s ON a, b FROM logins",
        ] {
            assert_eq!(scan(sql).definition, None, "{sql}");
        }
    }

    #[test]
    fn without_code_that_has_effects_only_new_code_causes_doubt() {
        let catalog = objects::catalog(&Vec::new(), &Vec::new(), &Vec::new(), String::new());
        for (ddl, expected) in [
            ("ALTER TABLE a RENAME TO b", false),
            ("CREATE TYPE pair AS (a int, b int)", false),
            ("DO $$ BEGIN EXECUTE 'CREATE VIEW ' || a; END $$", false),
            ("CREATE RULE r AS ON DELETE TO t DO SELECT setseed(0)", true),
            ("ALTER FUNCTION f SET app.t = 1", true),
            ("DO $$ BEGIN EXECUTE 'CREATE FUNCTION ' || a; END $$", true),
        ] {
            let mut unread = UnreadDdl::default();
            unread.add(&scan(ddl).definition.unwrap());
            assert_eq!(unread.judge(&catalog), expected, "{ddl}");
        }
    }

    #[test]
    fn code_with_effects_puts_in_doubt_what_reaches_it() {
        const ALL: &str = "log logins orders visits";
        let touch =
            |rest: &str| format!("CREATE OR REPLACE FUNCTION s.touch() RETURNS trigger {rest}");
        for (ddl, tables) in [
            (
                "CREATE TRIGGER t AFTER INSERT ON s.log EXECUTE PROCEDURE remember()",
                "log orders",
            ),
            (
                "CREATE TRIGGER t AFTER INSERT ON visits EXECUTE FUNCTION unknown()",
                "visits",
            ),
            (
                "ALTER TABLE visits ALTER a SET DEFAULT set_config('a.b', '', false)",
                "visits",
            ),
            (
                "ALTER TABLE logins ADD v int REFERENCES visits ON DELETE CASCADE",
                "logins visits",
            ),
            ("ALTER TABLE logins RENAME TO \"visits\"", "logins visits"),
            ("CREATE VIEW visits AS TABLE logins", "visits"),
            (
                "DO 'BEGIN CREATE POLICY p ON visits USING (remember()); END'",
                "visits",
            ),
            (
                &touch("LANGUAGE plpgsql AS 'BEGIN LISTEN a; END'"),
                "visits",
            ),
            (
                &touch("LANGUAGE plpgsql AS 'BEGIN DELETE FROM logins; END'"),
                "visits",
            ),
            (
                &touch("LANGUAGE plpgsql AS 'BEGIN LIS'\n'TEN a; END'"),
                "visits",
            ),
            (&touch("LANGUAGE plperl AS 'return'"), "visits"),
            ("CREATE EXTENSION dblink", ALL),
            ("CREATE RULE r AS ON DELETE TO visits DO SELECT 1", ALL),
            ("DO $$ BEGIN EXECUTE 'CREATE VIEW ' || a; END $$", ALL),
            ("DO $$ BEGIN EXECUTE pg_get_functiondef(a); END $$", ALL),
            (
                "DO $$ BEGIN q := 'ALTER TABLE t ADD a text'; EXECUTE q || ' DEFAULT remember()'; END $$",
                ALL,
            ),
            (
                "DO LANGUAGE plperl $$ spi_exec_query('CREATE VIEW v') $$",
                ALL,
            ),
            ("CREATE VIEW visits AS SELECT note()", "visits"),
            (
                "CREATE POLICY p ON visits USING (nextval('s') > 0)",
                "visits",
            ),
        ] {
            assert_eq!(doubted(ddl), tables, "{ddl}");
        }
    }
}
