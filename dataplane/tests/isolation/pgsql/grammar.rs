//! Everything that PostgreSQL clients do here, in any order.

use super::dialogue::END;
use crate::author::Author;
use crate::checks::{CLIENTS, marker};
use crate::script::Step;
use crate::statements::Answer::{BriefLock, Count, Lock, Mine, MyId, Setting};
use crate::statements::Effect::{
    Begin, Commit, CommitAndBegin, Delete, Drop, Forget, Insert, Make, Mark, NewId, Release, Reset,
    Rollback, RollbackTo, Savepoint, Set, SetLocal, Unlock, Update,
};
use crate::statements::{Effect, Statement, parametrised, say};

const ZONES: &[&str] = &["UTC", "Asia/Tokyo", "ME+03", "ME-07"];
const STYLES: &[&str] = &["ISO, MDY", "SQL, DMY", "German", "Postgres, DMY"];
const DATES: &[&str] = &[
    "2024-01-02 12:00:00",
    "2024-07-01 23:30:00",
    "03/04/2024",
    "2024-03-04",
];
const OWN: &[&str] = &["ME"];

type Fails = &'static [(&'static str, &'static [Effect])];
pub(super) const SYNTAX: Fails = &[("42601", &[])];
const TOO_LONG: Fails = &[("22001", &[])];
/// Outside a transaction, or without the savepoint.
const NO_SAVEPOINT: Fails = &[("25P01", &[]), ("3B001", &[])];
const NO_TABLE: Fails = &[("42P01", &[])];
const NO_CURSOR: Fails = &[("34000", &[])];
const NO_STATEMENT: Fails = &[("26000", &[])];

/// The rows of a COPY follow in separate messages.
pub(super) const COPY: &str = "COPY notes FROM STDIN (FORMAT csv)";

/// The statements, with frequencies and effects.
pub(crate) const STATEMENTS: &[Statement] = &[
    say(12, "SELECT marker FROM me").answers(Mine),
    say(
        2,
        "SELECT repeat(marker, 9000) FROM me, generate_series(1, 3)",
    )
    .answers(Mine),
    say(2, "SELECT current_schema()").answers(Mine),
    say(10, "SELECT 'count ' || count(*) FROM notes WHERE id = #").answers(Count),
    say(
        14,
        "INSERT INTO notes VALUES (#, (SELECT marker FROM me), '~')",
    )
    .values(DATES)
    .does(&[Insert])
    .fails(TOO_LONG),
    say(4, "UPDATE notes SET value = '~' WHERE id = #")
        .values(DATES)
        .does(&[Update])
        .fails(TOO_LONG),
    say(3, "DELETE FROM notes WHERE id = #").does(&[Delete]),
    say(7, "BEGIN").does(&[Begin]),
    say(7, "COMMIT").does(&[Commit]),
    say(5, "ROLLBACK").does(&[Rollback]),
    say(1, "COMMIT AND CHAIN")
        .does(&[CommitAndBegin])
        .fails(NO_SAVEPOINT),
    say(3, "SAVEPOINT a")
        .does(&[Savepoint("a")])
        .fails(NO_SAVEPOINT),
    say(3, "ROLLBACK TO a")
        .does(&[RollbackTo("a")])
        .fails(NO_SAVEPOINT)
        .needs("a"),
    say(1, "RELEASE a")
        .does(&[Release("a")])
        .fails(NO_SAVEPOINT)
        .needs("a"),
    say(3, "SET timezone = '~'")
        .values(ZONES)
        .does(&[Set("timezone")]),
    say(2, "SET LOCAL timezone = '~'")
        .values(ZONES)
        .does(&[SetLocal("timezone")]),
    say(1, "RESET timezone").does(&[Reset("timezone")]),
    say(3, "SHOW timezone").answers(Setting("timezone", "")),
    say(3, "SET datestyle = '~'")
        .values(STYLES)
        .does(&[Set("datestyle")]),
    say(1, "RESET ALL").does(&[Reset("timezone"), Reset("datestyle"), Reset("v")]),
    say(2, "SET app.v = '~'").values(OWN).does(&[Mark("v")]),
    say(3, "SELECT current_setting('app.v', true)").answers(Setting("v", "")),
    say(2, "SET ROLE \"~\"").values(OWN).does(&[Mark("role")]),
    say(1, "RESET ROLE").does(&[Reset("role")]),
    say(2, "SELECT current_user").answers(Setting("role", "demo")),
    say(1, "CREATE TEMP TABLE IF NOT EXISTS tmp (marker text)").does(&[Make("tmp")]),
    say(1, "INSERT INTO tmp SELECT marker FROM me")
        .fails(NO_TABLE)
        .needs("tmp"),
    say(2, "SELECT marker FROM tmp")
        .fails(NO_TABLE)
        .needs("tmp"),
    say(1, "DROP TABLE IF EXISTS tmp").does(&[Drop("tmp")]),
    say(1, "SELECT 'lock ' || pg_try_advisory_lock(7)::int").answers(Lock),
    say(2, "SELECT pg_advisory_unlock_all()").does(&[Unlock]),
    say(1, "DECLARE c CURSOR WITH HOLD FOR SELECT marker FROM me")
        .does(&[Make("c")])
        .fails(&[("42P03", &[])]),
    say(1, "FETCH 1 FROM c").fails(NO_CURSOR).needs("c"),
    say(1, "CLOSE c")
        .does(&[Drop("c")])
        .fails(NO_CURSOR)
        .needs("c"),
    say(1, "PREPARE p AS SELECT marker FROM me")
        .does(&[Make("p")])
        .fails(&[("42P05", &[])]),
    say(2, "EXECUTE p")
        .answers(Mine)
        .fails(NO_STATEMENT)
        .needs("p"),
    say(1, "DEALLOCATE p")
        .does(&[Drop("p")])
        .fails(NO_STATEMENT)
        .needs("p"),
    say(3, "INSERT INTO public.ids (marker) SELECT marker FROM me").does(&[NewId]),
    say(4, "SELECT marker FROM public.ids WHERE id = lastval()")
        .answers(MyId)
        .fails(&[("55000", &[])]),
    say(2, "SELECT sets()").answers(Mine).does(&[Mark("v")]),
    say(2, "SELECT report()").answers(Mine),
    say(1, "SELECT half_report()").fails(&[("P0001", &[])]),
    say(1, "SELECT locks()").answers(BriefLock),
    say(2, "CALL commits(#)")
        .does(&[Insert, Forget("v")])
        .fails(&[("2D000", &[])]),
    say(1, "COPY me TO STDOUT"),
    say(2, "SELECT pg_sleep(0.02)"),
    say(2, "SELECT 1/0").fails(&[("22012", &[])]),
    say(1, "SELECT nothing").fails(&[("42703", &[])]),
    say(1, "SELEC 1").fails(SYNTAX),
    say(0, COPY).fails(&[
        ("22P02", &[]),
        ("22P04", &[]),
        ("57014", &[]),
        ("22007", &[]),
        ("22001", &[]),
    ]),
];

/// From a login to the end of the connection.
pub(crate) fn episode(mut author: Author<'_>) -> Vec<Step> {
    let me = marker(author.client);
    let login = author.dice.of(&[
        "login",
        "login timezone=Asia/Tokyo",
        "login datestyle=SQL, DMY;timezone=ME+05",
        "login role=ME",
    ]);
    author.step(login.replace("ME", &me));
    author.finish(act, "Q")
}

fn act(author: &mut Author<'_>) {
    let text = author.text();
    match author.dice.below(44) {
        0..12 => author.step(format!("Q {text}")),
        12..16 => author.hasty(format!("Q {text}")),
        16..20 => {
            let others: Vec<_> = (0..=author.dice.below(3)).map(|_| author.text()).collect();
            author.step(format!("Q {text}; {}", others.join("; ")));
        }
        20..30 => extended(author),
        30..33 => {
            let mut messages = batch(author);
            messages.extend(batch(author));
            author.write(messages);
        }
        33..36 => copy(author),
        36 => author.half("Q"),
        37 | 38 => {
            let whom = author.dice.below(CLIENTS);
            author.step(format!("cancel {whom}"));
        }
        39 if author.dice.once_in(4) => author.step("lose"),
        40..44 => wild(author),
        _ => author.step(if text.len().is_multiple_of(2) {
            "F"
        } else {
            "S"
        }),
    }
}

/// A random text, with or without parameters, and the matching statement.
fn parts(author: &mut Author<'_>) -> (String, &'static Statement) {
    let statement = author.choose(|_| true);
    let takes_parameters = ["SELECT", "INSERT", "UPDATE", "DELETE"]
        .iter()
        .any(|verb| statement.text.starts_with(verb));
    let text = if takes_parameters && !author.dice.once_in(4) {
        parametrised(statement.text, |number| format!("${number}"))
    } else {
        author.filled(statement)
    };
    (text, statement)
}

fn values(author: &mut Author<'_>, text: &str, statement: &Statement) -> String {
    if !text.contains('$') {
        return String::new();
    }
    let row = author.row(statement).to_string();
    let value = author.value(statement);
    let places = statement
        .text
        .chars()
        .filter(|place| matches!(place, '#' | '~'));
    places
        .map(|place| {
            if place == '#' {
                row.clone()
            } else {
                value.clone()
            }
        })
        .collect::<Vec<_>>()
        .join("|")
}

/// The unnamed statement, from Parse to Sync.
fn batch(author: &mut Author<'_>) -> Vec<String> {
    let (text, statement) = parts(author);
    let values = values(author, &text, statement);
    [
        "P - ".to_owned() + &text,
        format!("B - - {values}"),
        "D P -".into(),
        "E - 0".into(),
        "S".into(),
    ]
    .into()
}

/// Prepares a named statement, and executes the statement in separate batches.
fn extended(author: &mut Author<'_>) {
    if author.dice.once_in(3) {
        let messages = batch(author);
        return author.write(messages);
    }
    let (text, statement) = parts(author);
    let name = format!("w{}", author.steps.len());
    let end = author.dice.of(&["S", "S", "H"]);
    author.write(vec![
        format!("P {name} {text}"),
        format!("D S {name}"),
        end.into(),
    ]);
    // A statement without parameters makes the same row each time.
    let times = if text.contains('$') {
        1 + author.dice.below(3)
    } else {
        1
    };
    for _ in 0..times {
        let values = values(author, &text, statement);
        let portal = author.dice.of(&["-", "q"]);
        let mut messages = vec![
            format!("B {portal} {name} {values}"),
            format!("E {portal} 0"),
            "S".into(),
        ];
        if author.dice.once_in(4) {
            messages.insert(2, "H".into());
        }
        author.write(messages);
    }
    if author.dice.once_in(2) {
        author.write(vec![format!("C S {name}"), "S".into()]);
    }
}

fn copy(author: &mut Author<'_>) {
    let mut messages = vec![format!("Q {COPY}")];
    for _ in 0..author.dice.below(4) {
        *author.rows += 1;
        let row = author.client as u64 * 1_000_000 + *author.rows;
        messages.push(format!(
            "d {row},{},{}",
            marker(author.client),
            author.dice.of(DATES)
        ));
    }
    if author.dice.once_in(4) {
        messages.push("d bad".into());
    }
    messages.push(author.dice.of(&["c", "c", "f no"]).into());
    author.write(messages);
}

/// Any messages in any order, but no Execute of an unnamed portal that is not bound: behind a Query that has failed in a transaction, PostgreSQL 15.18
/// crashes of it.
fn wild(author: &mut Author<'_>) {
    let mut messages = vec!["wild".to_owned()];
    for _ in 0..1 + author.dice.below(8) {
        let text = author.text();
        let message = match author.dice.below(16) {
            0..3 => format!("Q {text}"),
            3 => format!("Q {COPY}"),
            4 => format!("P - {COPY}"),
            5 | 6 => format!("P - {text}"),
            7 | 8 => {
                messages.push("B - - ".into());
                "E - 0".into()
            }
            9 | 10 => "E nothing 0".into(),
            11 => "d bad".into(),
            _ => author
                .dice
                .of(&[
                    "S",
                    "H",
                    "c",
                    "f no",
                    "D P -",
                    "C P -",
                    "C S -",
                    "D S nothing",
                    "F",
                ])
                .into(),
        };
        messages.push(message);
    }
    messages.extend(["S".into(), "Q ROLLBACK".into(), format!("Q SELECT '{END}'")]);
    author.write(messages);
}
