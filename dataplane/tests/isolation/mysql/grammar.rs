//! Everything that MySQL clients do here, in any order.

use crate::author::Author;
use crate::checks::CLIENTS;
use crate::script::Step;
use crate::statements::Answer::{BriefLock, Count, Lock, Mine, MyId, Setting};
use crate::statements::Effect::{
    Autocommit, Begin, Commit, CommitAndBegin, Delete, Drop, Forget, Insert, LockTables, Make,
    Mark, NewId, Release, Rollback, RollbackTo, Savepoint, Set, Unlock, UnlockTables, Update,
};
use crate::statements::{Effect, Statement, is_left_out, parametrised, say};

const ZONES: &[&str] = &["+00:00", "+03:00", "-05:00", "+09:30"];
const MODES: &[&str] = &[
    "STRICT_ALL_TABLES",
    "STRICT_TRANS_TABLES",
    "NO_ENGINE_SUBSTITUTION",
];
/// A value that does not fit.
const TOO_LONG: (&str, &[Effect]) = ("1406", &[]);

/// The statements, with frequencies and effects.
pub(crate) const STATEMENTS: &[Statement] = &[
    say(12, "SELECT marker FROM me").answers(Mine),
    say(2, "SELECT REPEAT(marker, 9000) FROM me, (SELECT 1 UNION ALL SELECT 1 UNION ALL SELECT 1) AS three").answers(Mine),
    say(2, "SELECT DATABASE()").answers(Mine),
    say(10, "SELECT CONCAT('count ', COUNT(*)) FROM notes WHERE id = #").answers(Count),
    say(14, "INSERT INTO notes VALUES (#, (SELECT marker FROM me), '~')").does(&[Insert]).fails(&[TOO_LONG]),
    say(4, "UPDATE notes SET value = '~' WHERE id = #").does(&[Update]).fails(&[TOO_LONG]),
    say(3, "DELETE FROM notes WHERE id = #").does(&[Delete]),
    say(5, "BEGIN").does(&[Begin]),
    say(2, "START TRANSACTION").does(&[Begin]),
    say(7, "COMMIT").does(&[Commit]),
    say(5, "ROLLBACK").does(&[Rollback]),
    say(1, "COMMIT AND CHAIN").does(&[CommitAndBegin]),
    say(3, "SAVEPOINT a").does(&[Savepoint("a")]),
    say(3, "ROLLBACK TO a").does(&[RollbackTo("a")]).fails(&[("1305", &[])]).needs("a"),
    say(1, "RELEASE SAVEPOINT a").does(&[Release("a")]).fails(&[("1305", &[])]).needs("a"),
    say(2, "SET autocommit = 0").does(&[Autocommit(false)]),
    say(4, "SET autocommit = 1").does(&[Autocommit(true)]),
    say(2, "SET time_zone = '~'").values(ZONES).does(&[Set("time_zone")]),
    say(1, "SELECT @@time_zone").answers(Setting("time_zone", "SYSTEM")),
    say(2, "SET sql_mode = '~'").values(MODES).does(&[Set("sql_mode")]),
    say(2, "SET @v = (SELECT marker FROM me)").does(&[Mark("v")]),
    say(3, "SELECT COALESCE(@v, 'none')").answers(Setting("v", "none")),
    say(1, "CREATE TEMPORARY TABLE IF NOT EXISTS tmp (marker VARCHAR(20))").does(&[Make("tmp")]),
    say(1, "INSERT INTO tmp SELECT marker FROM me").fails(&[("1146", &[])]).needs("tmp"),
    say(2, "SELECT marker FROM tmp").fails(&[("1146", &[])]).needs("tmp"),
    say(2, "DROP TEMPORARY TABLE IF EXISTS tmp").does(&[Drop("tmp")]),
    say(1, "SELECT CONCAT('lock ', GET_LOCK('job', 0))").answers(Lock),
    say(2, "SELECT RELEASE_LOCK('job')").does(&[Unlock]),
    say(1, "LOCK TABLES notes WRITE, me READ").does(&[LockTables]),
    say(2, "UNLOCK TABLES").does(&[UnlockTables]),
    say(3, "INSERT INTO demo.ids (marker) SELECT marker FROM me").does(&[NewId]),
    say(4, "SELECT marker FROM demo.ids WHERE id = LAST_INSERT_ID()").answers(MyId),
    say(1, "SET ROLE `~`").values(&["ME"]).does(&[Mark("role")]),
    say(1, "SET ROLE NONE").does(&[Drop("role")]),
    say(1, "SELECT COALESCE(CURRENT_ROLE(), 'NONE')").answers(Setting("role", "NONE")),
    say(1, "PREPARE p FROM 'SELECT marker FROM me'").does(&[Make("p")]),
    say(1, "EXECUTE p").answers(Mine).fails(&[("1243", &[])]).needs("p"),
    say(4, "CALL begin_and_fail(#)").fails(&[("1644", &[Begin, Insert])]),
    say(2, "CALL begin_only(#)").does(&[Begin, Insert]),
    say(1, "CALL no_autocommit()").fails(&[("1644", &[Autocommit(false)])]),
    // A rollback empties the table but does not drop the table.
    say(2, "CALL report()"),
    say(2, "CALL half_report()").fails(&[("1644", &[])]),
    say(2, "CALL locks()").answers(BriefLock),
    say(2, "CALL adds()").does(&[NewId]),
    say(1, "CALL sets_variable()").fails(&[("1644", &[Forget("v")])]),
    say(1, "SELECT next_no()"),
    say(2, "SELECT SLEEP(0.02)"),
    say(1, "SELECT nothing").fails(&[("1054", &[])]),
    say(1, "SELEC 1").fails(&[("1064", &[])]),
    say(0, "KILL QUERY #").fails(&[("1094", &[])]),
];

/// From a login to the end of the connection.
pub(crate) fn episode(mut author: Author<'_>) -> Vec<Step> {
    let login = author.dice.of(&["login", "login new"]);
    author.step(login);
    author.finish(act, "query")
}

fn act(author: &mut Author<'_>) {
    let text = author.text();
    match author.dice.below(40) {
        0..18 => author.step(format!("query {text}")),
        18..24 => author.hasty(format!("query {text}")),
        24..28 => {
            let others: Vec<_> = (0..=author.dice.below(3)).map(|_| author.text()).collect();
            author.step(format!("query {text}; {}", others.join("; ")));
        }
        28..33 => prepared(author),
        33 | 34 => {
            let other = author.text();
            author.write(vec![format!("query {text}"), format!("query {other}")]);
        }
        35 => author.half("query"),
        36 => {
            let whom = author.dice.below(CLIENTS);
            let kill = format!("query KILL QUERY {{{whom}}}");
            author.step(if is_left_out(&kill) {
                "ping".into()
            } else {
                kill
            });
        }
        37 if author.dice.once_in(4) => author.step("lose"),
        _ => {
            let message = author.dice.of(&[
                "ping",
                "reset",
                "use",
                "raw 77",
                "raw 17010000",
                "execute nothing ",
                "fetch nothing 1",
            ]);
            author.step(message);
        }
    }
}

/// A statement by COM_STMT_PREPARE, executed a few times.
fn prepared(author: &mut Author<'_>) {
    let statement = author.choose(|statement| {
        ["SELECT", "INSERT", "UPDATE", "DELETE", "CALL"]
            .iter()
            .any(|verb| statement.text.starts_with(verb))
    });
    let name = author.dice.of(&["w", "x"]);
    author.step(format!(
        "prepare {name} {}",
        parametrised(statement.text, |_| "?".into())
    ));
    for _ in 0..=author.dice.below(2) {
        let row = author.row(statement);
        let value = author.value(statement);
        let places: Vec<_> = statement
            .text
            .chars()
            .filter(|place| matches!(place, '#' | '~'))
            .collect();
        let mut values: Vec<_> = places
            .iter()
            .map(|place| {
                if *place == '#' {
                    row.to_string()
                } else {
                    format!("'{value}'")
                }
            })
            .collect();
        if let Some(long) = places
            .iter()
            .position(|place| *place == '~')
            .filter(|_| author.dice.once_in(4))
        {
            values[long] = "@".into();
            author.step(format!("long {name} {long} {value}"));
        }
        if statement.text.starts_with("SELECT") && author.dice.once_in(4) {
            author.step(format!("cursor {name} {}", values.join("|")));
            author.step(format!("fetch {name} 1"));
            // Without a cursor, MySQL 9 answers the next execution of the same statement without its columns.
            author.step(format!("forget {name}"));
            return;
        } else {
            author.step(format!("execute {name} {}", values.join("|")));
        }
    }
    if author.dice.once_in(2) {
        author.step(format!("forget {name}"));
    }
}
