//! The decoder on logs that real servers have written for the statements in `recorded`.

use super::decoder::{Decoder, Urgency};
use super::gtids::Gtids;
use super::key::KeyType;
use super::layout::{Layout, Name, Parent, cascading_keys};
use super::statement::Statement;
use super::{PassReason, Position};

const MARIADB: &[u8] = include_bytes!("recorded/mariadb.bin");
const MYSQL: &[u8] = include_bytes!("recorded/mysql.bin");

/// The steps, in the order of the files in `recorded`.
#[derive(Clone, Copy, Debug)]
enum Step {
    Rows,
    Kinds,
    Xa,
    ParentUpdate,
    ParentDelete,
    Statement,
    OtherStatement,
    Ddl,
    /// MariaDB's UUIDs, MySQL's tags.
    Own,
    Compressed,
}

fn all_events(mut log: &[u8]) -> Vec<&[u8]> {
    let mut events = Vec::new();
    while !log.is_empty() {
        let length = u32::from_le_bytes(log[9..13].try_into().unwrap());
        events.push(log.split_off(..length as usize).unwrap());
    }
    events
}

fn events(log: &[u8], step: Step) -> Vec<&[u8]> {
    const FORMAT_DESCRIPTION: u8 = 15;
    let all = all_events(log);
    let mut files = all.chunk_by(|_, next| next[4] != FORMAT_DESCRIPTION);
    files.nth(step as usize).unwrap().to_vec()
}

fn name(table: &str) -> Name {
    Name {
        schema: "shop".into(),
        table: table.into(),
    }
}

fn table(table: &str, key_column: usize, column_type: &str, charset: &str) -> Layout {
    Layout {
        name: name(table),
        key: vec![(key_column, KeyType::of(column_type, charset).unwrap())],
        parents: Vec::new(),
        has_unknown_parents: false,
    }
}

fn notes() -> Layout {
    let shelves = Parent {
        name: name("shelves"),
        on_delete: true,
        on_update: true,
        columns: Some(vec![0]),
    };
    Layout {
        parents: vec![shelves],
        ..table("notes", 5, "int(10) unsigned", "")
    }
}

fn decode(layout: Layout, events: &[&[u8]]) -> Decoder {
    let mut decoder = Decoder::new(layout, Gtids::default());
    events.iter().for_each(|event| decoder.push(event));
    decoder
}

fn keys(decoder: &Decoder) -> Vec<&str> {
    decoder.keys.iter().map(String::as_str).collect()
}

#[test]
fn each_change_gives_its_keys_or_asks_for_a_pass() {
    use PassReason as Reason;
    use Urgency::{Late, Now, Soon};
    for log in [MARIADB, MYSQL] {
        for (step, changed, pass) in [
            (Step::Rows, &["1", "2", "4294967295"][..], None),
            (Step::Kinds, &[], None),
            (Step::Xa, &["7", "8"], None),
            (Step::ParentUpdate, &[], Some((Soon, Reason::Cascade))),
            (Step::ParentDelete, &[], Some((Soon, Reason::Cascade))),
            (Step::Statement, &[], Some((Soon, Reason::Statement))),
            (Step::OtherStatement, &[], Some((Late, Reason::Statement))),
            (Step::Ddl, &[], Some((Now, Reason::Ddl))),
        ] {
            let decoder = decode(notes(), &events(log, step));
            assert_eq!(
                (&keys(&decoder)[..], &decoder.pass),
                (changed, &pass),
                "{step:?}"
            );
        }
    }
}

#[test]
fn the_position_is_the_one_that_the_server_has_told() {
    let position = |log| decode(notes(), &all_events(log)).gtids.to_string();
    assert_eq!(position(MARIADB), "0-1-25");
    // The first five transactions have made the tables.
    let uuid = "241ab355-018d-11f2-9872-02fc00000001";
    assert_eq!(position(MYSQL), format!("{uuid}:6-24,{uuid}:batch:1-1"));
}

#[test]
fn a_stream_that_breaks_anywhere_loses_no_key() {
    for log in [MARIADB, MYSQL] {
        let events = events(log, Step::Rows);
        let mut before = decode(notes(), &[]);
        for end in 1..=events.len() {
            let now = decode(notes(), &events[..end]);
            assert!(now.keys == before.keys || now.gtids != before.gtids);
            before = now;
        }
        // The update that changes a key, up to its COMMIT, which is the event of type 16.
        let commits = events
            .iter()
            .enumerate()
            .filter(|(_, event)| event[4] == 16);
        let commit = commits.map(|(at, _)| at).nth(2).unwrap();
        let open = decode(notes(), &events[..commit]);
        let ended = decode(notes(), &events[..=commit]);
        assert_eq!(keys(&open), ["1", "4294967295"]);
        assert_eq!(keys(&ended), ["1", "2", "4294967295"]);
        assert!(!open.gtids.contains(&ended.gtids));
    }
}

#[test]
fn keys_have_the_text_that_select_gives() {
    let columns = [
        ("mediumint", "", "-5"),
        ("bigint(20) unsigned", "", "18446744073709551615"),
        ("int(5) unsigned zerofill", "", "00042"),
        ("decimal(20,0)", "", "-12345678901234567890"),
        ("varchar(80)", "utf8mb4", "Çem's "),
        ("char(70)", "utf8mb4", "ab"),
        ("varchar(9)", "latin1", "abc"),
        ("binary(4)", "", "0A000000"),
    ];
    for log in [MARIADB, MYSQL] {
        for (at, (column_type, charset, text)) in columns.into_iter().enumerate() {
            let layout = table("kinds", at, column_type, charset);
            assert_eq!(keys(&decode(layout, &events(log, Step::Kinds))), [text]);
        }
    }
    let uuids = decode(table("ids", 0, "uuid", ""), &events(MARIADB, Step::Own));
    for uuid in [
        "123e4567-e89b-12d3-a456-426614174000",
        "01890a5d-ac96-774b-bcce-b302099a8000",
    ] {
        assert!(uuids.keys.contains(uuid), "{:?}", uuids.keys);
    }
    for (column_type, charset) in [("time", ""), ("decimal(9,2)", ""), ("char(3)", "utf16")] {
        assert_eq!(KeyType::of(column_type, charset), None);
    }
}

#[test]
fn tags_partial_json_and_compressed_transactions_are_read() {
    for (step, changed) in [(Step::Own, &["5", "6"][..]), (Step::Compressed, &["9"])] {
        let decoder = decode(notes(), &events(MYSQL, step));
        assert_eq!((&keys(&decoder)[..], &decoder.pass), (changed, &None));
    }
}

#[test]
fn what_cannot_be_read_asks_for_a_pass() {
    let reason =
        |layout, events: &[&[u8]]| decode(layout, events).pass.map(|pass| pass.1.to_string());
    let has =
        |found: Option<String>, text| assert!(found.as_ref().unwrap().contains(text), "{found:?}");
    has(
        reason(notes(), &events(MARIADB, Step::Compressed)),
        "log_bin_compress",
    );
    for log in [MARIADB, MYSQL] {
        let rows = events(log, Step::Rows);
        let kinds = events(log, Step::Kinds);
        has(
            reason(table("kinds", 4, "varchar(80)", "latin1"), &kinds),
            "UTF-8",
        );
        // A minimal image has only the primary key.
        has(
            reason(table("notes", 6, "int", ""), &rows),
            "binlog_row_image",
        );
        let blind = Layout {
            has_unknown_parents: true,
            ..table("kinds", 0, "int", "")
        };
        has(reason(blind, &rows), "foreign key");

        let is_rows = |event: &[u8]| matches!(event[4], 23..=25 | 30..=32);
        let cut = |event: &&'static [u8]| if is_rows(event) { &event[..28] } else { *event };
        let cut: Vec<_> = rows.iter().map(cut).collect();
        has(reason(notes(), &cut), "too large");
        assert_eq!(reason(table("kinds", 0, "int", ""), &cut), None);

        // A stream that begins between XA PREPARE, which is the event of type 38, and XA COMMIT.
        let mut xa = events(log, Step::Xa);
        xa.drain(1..=xa.iter().position(|event| event[4] == 38).unwrap());
        has(reason(notes(), &xa), "XA");
    }
}

#[test]
fn a_transaction_has_a_limit_of_keys() {
    let mut decoder = decode(notes(), &[]);
    decoder.add_keys((0..100_000).map(|key| key.to_string()).collect());
    assert_eq!(decoder.pass, None);
    decoder.add_keys(vec!["one more".into()]);
    assert_eq!(decoder.pass, Some((Urgency::Now, PassReason::TooManyKeys)));
}

#[test]
fn statements_concern_the_table_by_name_and_schema() {
    for (schema, sql, expected) in [
        ("shop", "RENAME TABLE _notes_new TO NOTES", Statement::Ddl),
        ("", "DROP DATABASE IF EXISTS `shop`", Statement::Ddl),
        (
            "shop",
            "SET STATEMENT a=1 FOR ALTER TABLE shelves FORCE",
            Statement::Ddl,
        ),
        ("blog", "DROP TABLE notes", Statement::Harmless),
        (
            "shop",
            "CREATE OR REPLACE TABLE shop.footnotes (a INT)",
            Statement::Harmless,
        ),
        ("shop", "GRANT SELECT ON notes TO a", Statement::Harmless),
        ("shop", "ROLLBACK TO `a`", Statement::Harmless),
        (
            "shop",
            "/*!40000 DELETE FROM \"notes\" */",
            Statement::Change,
        ),
        ("shop", "SELECT `shop`.`f`()", Statement::OtherChange),
    ] {
        assert_eq!(Statement::of(sql, schema, &notes()), expected, "{sql}");
    }
}

#[test]
fn foreign_keys_with_actions_are_found_in_a_definition() {
    let definition =
        "CREATE TABLE `t` (\n  `REFERENCES` int COMMENT 'REFERENCES `x` (`y`) ON DELETE CASCADE',
      CONSTRAINT `a` FOREIGN KEY (`p`) REFERENCES `plain` (`id`) ON DELETE NO ACTION,
      CONSTRAINT `b` FOREIGN KEY (`p`, `q`) REFERENCES `hr`.`a``b` (`x`, `y`) ON UPDATE SET NULL,
      CONSTRAINT `c` FOREIGN KEY (`p`) REFERENCES `t` (`id`) ON DELETE CASCADE ON UPDATE RESTRICT
    ) ENGINE=InnoDB";
    let describe = |(parent, columns): (Parent, Vec<String>)| {
        let Name { schema, table } = parent.name;
        format!(
            "{schema}.{table} {columns:?} {} {}",
            parent.on_delete, parent.on_update
        )
    };
    let found: Vec<_> = cascading_keys(definition, "shop")
        .into_iter()
        .map(describe)
        .collect();
    assert_eq!(
        found,
        [
            r#"hr.a`b ["x", "y"] false true"#,
            r#"shop.t ["id"] true false"#
        ]
    );
}

#[test]
fn a_position_keeps_a_pass_that_is_due() {
    for text in ["0-1-25 on server 2 pass due", " on server 1"] {
        let position: Position = text.parse().unwrap();
        assert_eq!(position.is_pass_due, text.ends_with("due"));
        assert_eq!(serde_json::to_value(position).unwrap(), text);
    }
    assert!("0-1-25".parse::<Position>().is_err());
}
