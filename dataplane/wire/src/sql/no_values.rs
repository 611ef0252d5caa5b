//! A digest text has no value of its statement, and all of its code.
//!
//! The statements are put together from parts, as a client would write them for its session. So
//! the tests know what is a value without asking a lexer.

use super::skeleton::samples::Choices;
use super::{Dialect, Encoding, ScanOptions, StatementFacts, scan_mysql, scan_pgsql};

/// Every value, and nothing else, holds one of these.
const SECRETS: [&[u8]; 3] = [b"secret", b"77", b"1010"];
/// Stands between the parts of a statement.
const CODE: &[u8] = b"code";
/// Whatever begins or ends something in either dialect.
const MARKS: &[u8] = b"'|'|\"|`|\\|\\|/*|*/|/*!|--|-- |#|$$|$a$|;|,|, '|\n|\r|]| |a";
const MYSQL_NUMBERS: &[u8] =
    b"77|-77|77.77|.77|77.|77e77|7.7e-77|0x77|0x77e+77|0b1010|x'77'|b'1010'|\
    77.77AND|.77AND|77e77AND|77.AND|(77,77, 77)";
const PGSQL_NUMBERS: &[u8] =
    b"77|-77|77.77|.77|77.|77e77|7.7e-77|0x77|0x77e+77|0b1010|0o77|77_77|x'77'|b'1010'|\
    77AND|77.77AND|77::int|(77,77, 77)";

fn scan(dialect: Dialect, sql: &[u8], options: &ScanOptions) -> StatementFacts {
    let mut facts = StatementFacts::new();
    match dialect {
        Dialect::Mysql => scan_mysql(sql, options, &mut facts),
        Dialect::Pgsql => scan_pgsql(sql, options, &mut facts),
    }
    facts
}

fn count(text: &[u8], part: &[u8]) -> usize {
    memchr::memmem::find_iter(text, part).count()
}

/// Writes statements for one session.
struct Writer {
    choices: Choices,
    dialect: Dialect,
    options: ScanOptions,
    encoding: Encoding,
    sql: Vec<u8>,
}

impl Writer {
    fn new(dialect: Dialect, seed: u64) -> Self {
        let mut choices = Choices::new(seed);
        let shared = choices.options();
        let (options, encoding) = choices.session(dialect, shared);
        Self {
            choices,
            dialect,
            options,
            encoding,
            sql: b"SELECT ".to_vec(),
        }
    }

    fn put(&mut self, text: &[u8]) {
        self.sql.extend_from_slice(text);
    }

    fn put_among(&mut self, parts: &'static [u8]) {
        let part = self.choices.among(parts);
        self.put(part);
    }

    /// Writes marks and characters around `core`. `escape` rewrites each mark.
    fn contents(&mut self, core: &[u8], escape: impl Fn(&[u8]) -> Vec<u8>) {
        for half in [core, b""] {
            for _ in 0..self.choices.below(3) {
                if self.choices.below(4) > 0 {
                    let mark = self.choices.among(MARKS);
                    self.put(&escape(mark));
                } else if matches!(self.encoding, Encoding::Plain | Encoding::Blank(_)) {
                    self.put("ü".as_bytes());
                } else {
                    self.put_among(b"\xe0\\|\xe0`");
                }
            }
            self.put(half);
        }
    }

    fn quoted(&mut self, quote: u8, has_escapes: bool, core: &[u8]) {
        let doubles = !has_escapes || self.choices.below(2) == 0;
        self.put(&[quote]);
        self.contents(core, |mark| {
            let escape = |byte: &u8| match *byte {
                b'\\' if has_escapes => vec![b'\\', b'\\'],
                byte if byte == quote => vec![if doubles { quote } else { b'\\' }, quote],
                byte => vec![byte],
            };
            mark.iter().flat_map(escape).collect()
        });
        self.put(&[quote]);
    }

    /// Writes contents without any of the bytes that could end them.
    fn enclosed(&mut self, (open, close): (&[u8], &[u8]), core: &[u8], ends: &[u8]) {
        self.put(open);
        self.contents(core, |mark| {
            let kept = mark.iter().filter(|byte| !ends.contains(byte));
            kept.copied().collect()
        });
        self.put(close);
    }

    fn mysql_part(&mut self, is_executable: bool) {
        let has_escapes = self.options.backslash_escapes;
        match self.choices.below(8) {
            0 => self.put_among(MYSQL_NUMBERS),
            1 => self.quoted(b'`', false, b"name"),
            2 if self.options.ansi_quotes => self.quoted(b'"', false, b"name"),
            2 => self.quoted(b'"', has_escapes, b"secret"),
            3 => self.enclosed((b"/* ", b" */"), b"remark", b"*"),
            4 => {
                let open = self.choices.among(b"#|-- |--\t|--- |--\x0c|1e-- ");
                self.enclosed((open, b"\n"), b"secret", b"\n");
            }
            5 if !is_executable => {
                self.put_among(b"/*! |/*!40101 |/*!80000 |/*M!100100 ");
                self.mysql_part(true);
                self.put(b" */");
            }
            _ => {
                self.put_among(b"||N|_binary|a@");
                self.quoted(b'\'', has_escapes, b"secret");
            }
        }
    }

    fn pgsql_part(&mut self, is_in_array: bool) {
        match self.choices.below(9) {
            0 => self.put_among(PGSQL_NUMBERS),
            1 => self.quoted(b'"', false, b"name"),
            2 => self.enclosed((b"$q$", b"$q$"), b"secret", b""),
            3 => self.enclosed((b"/* /* ", b" */ ' */"), b"remark", b"*"),
            4 => self.enclosed((b"--", b"\n"), b"secret", b"\n\r"),
            5 if !is_in_array => {
                self.put(b"ARRAY[77, ");
                self.pgsql_part(true);
                self.put(b"]");
            }
            6 => {
                self.put(b"E");
                self.quoted(b'\'', true, b"secret");
                self.put(b"\n");
                self.quoted(b'\'', true, b"secret");
            }
            _ => {
                self.put_among(b"||N|date ");
                self.quoted(b'\'', self.options.backslash_escapes, b"secret");
            }
        }
    }

    /// Writes a statement, and returns how often it has [`CODE`].
    fn statement(&mut self) -> usize {
        let parts = 1 + self.choices.below(6);
        for _ in 0..parts {
            match self.dialect {
                Dialect::Mysql => self.mysql_part(false),
                Dialect::Pgsql => self.pgsql_part(false),
            }
            self.put_among(b" |,|, ");
            self.put(CODE);
            self.put_among(b" |,|, |=");
        }
        parts
    }
}

#[test]
fn no_value_is_shown_and_no_code_is_hidden() {
    for dialect in [Dialect::Mysql, Dialect::Pgsql] {
        let mut complete = 0;
        for seed in 0..5000 {
            let mut writer = Writer::new(dialect, seed);
            let parts = writer.statement();
            let sql = writer.encoding.plain(&writer.sql);
            let start = &sql[..writer.choices.below(sql.len())];
            for (sql, is_whole) in [(&*sql, true), (start, false)] {
                let facts = scan(dialect, sql, &writer.options);
                let text = &facts.digest_text;
                let case = || {
                    let sql = sql.escape_ascii();
                    let text = text.escape_ascii();
                    format!("{dialect:?}, seed {seed}\n{sql}\n{text}")
                };
                assert!(SECRETS.iter().all(|it| count(text, it) == 0), "{}", case());
                if is_whole && !facts.is_cut {
                    assert_eq!(count(text, CODE), parts, "{}", case());
                    complete += 1;
                } else if is_whole {
                    assert!(facts.may_hide_code(), "{}", case());
                }
            }
        }
        assert!(complete > 3000, "only {complete} whole digest texts");
    }
}

#[test]
fn mysql_is_read_in_the_mode_of_its_session() {
    let plain = ScanOptions::MYSQL;
    let no_escapes = ScanOptions {
        backslash_escapes: false,
        ..plain
    };
    let ansi = ScanOptions {
        ansi_quotes: true,
        ..plain
    };
    let keeps = ScanOptions {
        keep_comment: true,
        ..plain
    };
    for (options, sql, text) in [
        (
            plain,
            "SELECT `Owner's`, `#` FROM t WHERE a = 'x'",
            "SELECT `Owner's`,`#` FROM t WHERE a = ?",
        ),
        (no_escapes, "DO 'C:\\', 'x'", "DO ?,?"),
        (
            ansi,
            "SELECT \"a\\\", 'x' FROM \"t\"",
            "SELECT \"a\\\",? FROM \"t\"",
        ),
        (
            plain,
            "SELECT 2fa, db.2020_a, db.1e5x, `0b1`, `1.x`",
            "SELECT 2fa,db.2020_a,db.1e5x,`0b1`,`1.x`",
        ),
        (
            plain,
            "DELETE/*!FROM*/t\x0cWHERE a -- \rb",
            "DELETE FROM t WHERE a",
        ),
        (
            plain,
            "/*!40103 SET TIME_ZONE='+00:00' */",
            "SET TIME_ZONE=?",
        ),
        (
            keeps,
            "/*!40103 SET TIME_ZONE='+00:00' */",
            "/*40103 SET TIME_ZONE=?*/",
        ),
        (plain, "DO /*!50000 '*/' */, 'x'", "DO ?,?"),
        (plain, "DO /*!99999 ' */ 'x' -- '", "DO ..."),
        (
            plain,
            "UPDATE `t` SET a = 'O'Brien', b = 'x'",
            "UPDATE `t` SET a = ...",
        ),
        (plain, "UPDATE `t SET a = 'x', `b` = 1", "UPDATE ..."),
        (
            plain,
            "SET sql_mode = 'NO_BACKSLASH_ESCAPES'; DO 'a', 'C:\\', ' x ' -- '",
            "SET sql_mode = ?; DO ?, ...",
        ),
        (
            no_escapes,
            "SET sql_mode = ''; DO 'a\\'x\\''",
            "SET sql_mode = ?; DO ...",
        ),
        (
            ansi,
            "SET sql_mode = DEFAULT; DO \"x\"",
            "SET sql_mode = DEFAULT; DO ...",
        ),
        (
            plain,
            "SET CHARACTER SET gbk; DO '€\\', 'x', '€\\'",
            "SET CHARACTER SET gbk; DO ...",
        ),
        (
            plain,
            "SET NAMES utf8, @a = @@sql_mode, sql_mode = 'TRADITIONAL'; DO '€\\'', \"x\"",
            "SET NAMES utf8,@a = @@sql_mode,sql_mode = ?; DO ?,?",
        ),
    ] {
        let facts = scan(Dialect::Mysql, sql.as_bytes(), &options);
        assert_eq!(String::from_utf8_lossy(&facts.digest_text), text, "{sql}");
    }
}

#[test]
fn postgresql_is_read_as_its_server_does() {
    for (sql, text) in [
        (
            "SELECT ARRAY[1--'\n]; DELETE FROM t; --']",
            "SELECT ARRAY[? ]; DELETE FROM t",
        ),
        (
            "SELECT 1_0$$; DELETE FROM t; --$$",
            "SELECT ?_0$$; DELETE FROM t",
        ),
        ("SELECT $1$$x$$", "SELECT $1?"),
        (
            "UPDATE \"t\" SET a = 'O'Brien', b = 'x'",
            "UPDATE \"t\" SET a = ...",
        ),
        ("UPDATE \"t SET a = 12", "UPDATE ..."),
    ] {
        let facts = scan(Dialect::Pgsql, sql.as_bytes(), &ScanOptions::PGSQL);
        assert_eq!(String::from_utf8_lossy(&facts.digest_text), text, "{sql}");
    }
}

#[test]
fn two_stray_quotes_show_no_value() {
    for (dialect, options) in [
        (Dialect::Mysql, ScanOptions::MYSQL),
        (Dialect::Pgsql, ScanOptions::PGSQL),
    ] {
        for (values, text) in [
            ("1, 'O'Brien', 'secret', 'D'Arcy'", "?, ..."),
            ("'it's mine', 'secret', 'Bob's'", "..."),
            ("'dogs' bowls', 'secret', 'cats' toys'", "..."),
            ("'the 'secret' one'", "..."),
            ("'class of '99', 'secret', 'summer of '69'", "..."),
            // Well-formed texts keep their digests.
            ("'a'AND'b'or'c'", "?AND?or?"),
            ("'a'RLIKE'b'", "?RLIKE?"),
            ("'a'name, 'b'", "?name,?"),
            ("date'a', 'b'name", "date?,?name"),
        ] {
            let facts = scan(dialect, format!("SELECT {values}").as_bytes(), &options);
            let shown = String::from_utf8_lossy(&facts.digest_text);
            assert_eq!(shown, format!("SELECT {text}"), "{dialect:?}");
        }
    }
}

#[test]
fn double_quotes_of_an_unknown_mode_show_only_certain_names() {
    let options = ScanOptions {
        ansi_quotes: true,
        ..ScanOptions::MYSQL
    };
    for (sql, text) in [
        (
            r#"SELECT "t"."a", `"`, TRIM(1 FROM "x") FROM "t" JOIN "u" WHERE b = "x""x""#,
            r#"SELECT "t"."a",`"`,TRIM(? FROM "...") FROM "t" JOIN "u" WHERE b = "...""#,
        ),
        (r#"PREPARE s FROM "x""#, r#"PREPARE s FROM "...""#),
        (r#"DO "a\" x \"b""#, r#"DO "..." ..."#),
    ] {
        let facts = scan(Dialect::Mysql, sql.as_bytes(), &options);
        let shown = super::without_double_quoted(&facts.digest_text);
        assert_eq!(String::from_utf8_lossy(&shown), text);
    }
}
