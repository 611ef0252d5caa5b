//! Tests that the real parsers accept every command and admin statement that a message, the console
//! or the manual names.
//!
//! A text may name only the beginning of a command, such as `ctl remove` or `FAILOVER PROMOTE`, and
//! may have placeholders. `foreign.txt` lists other programs' commands that look like quorumsql's.

mod commands;
mod passages;
mod statements;

use std::collections::BTreeSet;

use self::passages::Passage;

/// A command or statement as a text names it, and the parser's result.
type Mention = (String, Result<(), String>);

fn mentions(passage: &Passage) -> Vec<Mention> {
    let variants = passages::variants(&passage.text);
    let of_variant = |text: &String| {
        let commands = commands::mentions(text, passage.is_code);
        commands
            .into_iter()
            .chain(statements::mentions(text, passage.is_code))
    };
    variants.iter().flat_map(of_variant).collect()
}

#[test]
fn every_command_and_statement_that_is_named_is_parsed() {
    let list = passages::read("node/tests/command_line/named/foreign.txt");
    let foreign = Vec::from_iter(
        list.lines()
            .filter(|it| !it.is_empty() && !it.starts_with('#')),
    );
    let mut count = 0;
    let mut wrong = BTreeSet::new();
    for (file, passage) in passages::all() {
        for (named, verdict) in mentions(&passage) {
            count += 1;
            let is_foreign =
                (foreign.iter()).any(|it| format!("{named} ").starts_with(&format!("{it} ")));
            if let Some(error) = verdict.err().filter(|_| !is_foreign) {
                wrong.insert(format!("{file}: {named}  =>  {error}"));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", Vec::from_iter(wrong).join("\n"));
    assert!(count > 500, "only {count} were found");
}

#[test]
fn mistakes_are_found_in_messages_and_in_the_manual() {
    for (text, is_right) in [
        (
            "If it is gone, run quorumsql ctl remove {id}, and wait.",
            true,
        ),
        ("If it is gone, use `quorumsql ctl member replace`.", false),
        ("Run quorumsql ctl upgrade finalise once you can.", false),
        ("See `ctl transfer-leadership [--to NODE]`.", true),
        ("See `ctl transfer-leadership [--too NODE]`.", false),
        ("Run quorumsql ctl tail --error-only to see them.", false),
        ("Run `quorumsql doctor`.", false),
        (
            "Run FAILOVER PROMOTE '{server}' IN {} FORCE if you must.",
            true,
        ),
        ("Run FAILOVER PROMOTE '{server}' FORCED if you must.", false),
        ("Use `LOAD module TO RUNTIME`.", true),
        ("Then LOAD MYSQL SERVER TO RUNTIME.", false),
        ("Run PROXYSQL RELOAD SSL on the node.", false),
        ("Read SHOW FAILOVER EVENTS.", false),
    ] {
        let found = Vec::from_iter(passages::of_prose(text).iter().flat_map(mentions));
        assert!(!found.is_empty(), "{text}");
        assert_eq!(found.iter().all(|it| it.1.is_ok()), is_right, "{found:?}");
    }
}
