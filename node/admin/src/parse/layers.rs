//! LOAD and SAVE with their options.

use std::time::Duration;

use quorumsql_sql::lexer::Kind;
use quorumsql_store::command::Layer;
use quorumsql_store::tables::Schema;

use super::{Command, Cursor, refused};

/// ProxySQL's modules that quorumsql lacks.
const ABSENT: [&str; 5] = [
    "SQLITESERVER VARIABLES",
    "CLICKHOUSE VARIABLES",
    "CLICKHOUSE USERS",
    "LDAP VARIABLES",
    "DEBUG",
];

/// The default timeout of `WAIT ALL`.
const WAIT_ALL_MS: u32 = 10_000;

/// A LOAD or SAVE.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CopyCommand {
    /// The modules to copy. `ALL` or `CONFIG` gives every module of this build, even if the cluster's feature level lacks some.
    pub(crate) modules: Vec<&'static str>,
    /// The one user or variable that is copied; `None` = all rows.
    pub(crate) only: Option<String>,
    pub(crate) from: Layer,
    pub(crate) to: Layer,
    /// `IF REVISION n`.
    pub(crate) if_revision: Option<u64>,
    /// `DRY RUN`.
    pub(crate) dry_run: bool,
    /// `FORCE`.
    pub(crate) force: bool,
    /// `COMMENT '…'`.
    pub(crate) comment: String,
    /// `WAIT ALL [ms]`.
    pub(crate) wait_all: Option<Duration>,
}

impl CopyCommand {
    /// `LOAD modules TO RUNTIME`, without options.
    pub(crate) fn load(modules: Vec<&'static str>) -> Self {
        let from = Layer::Memory;
        let to = Layer::Runtime;
        Self {
            modules,
            only: None,
            from,
            to,
            if_revision: None,
            dry_run: false,
            force: false,
            comment: String::new(),
            wait_all: None,
        }
    }
}

/// Parses a LOAD or SAVE, with `cursor` at the verb.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Command {
    let Some(verb) = cursor.next() else {
        return Command::Empty;
    };
    let syntax = || Command::Syntax {
        near: verb.text.into(),
    };
    let load = verb.is("LOAD");
    if load && cursor.accept_all(&["MYSQL", "USER"]) {
        return one_user(cursor).unwrap_or_else(syntax);
    }
    let mut words = Vec::new();
    while let Some(token) = cursor
        .peek()
        .filter(|token| token.kind == Kind::Word && !token.is("TO") && !token.is("FROM"))
    {
        words.push(token.text.to_ascii_uppercase());
        cursor.next();
    }
    let name = words.join(" ");
    let towards = if cursor.accept("TO") {
        true
    } else if cursor.accept("FROM") {
        false
    } else {
        return syntax();
    };
    let Some(layer) = cursor
        .next()
        .filter(|token| token.kind == Kind::Word)
        .map(|token| token.text.to_ascii_uppercase())
    else {
        return syntax();
    };
    let known = Schema::newest().modules.iter().map(|module| module.name);
    let modules: Vec<&'static str> = known
        .filter(|module| name == "ALL" || name == "CONFIG" || name == *module)
        .collect();
    if modules.is_empty() {
        return unknown_module(&name).unwrap_or_else(syntax);
    }
    let Some((from, to)) = direction(load, towards, &layer) else {
        return syntax();
    };
    let command = CopyCommand {
        from,
        to,
        ..CopyCommand::load(modules)
    };
    match options(cursor, command) {
        Ok(command) => Command::Copy(command),
        Err(OptionError::Unknown) => syntax(),
        Err(OptionError::Invalid(why)) => refused(why),
    }
}

fn unknown_module(name: &str) -> Option<Command> {
    ABSENT
        .contains(&name)
        .then(|| refused(&format!("module {name} is not available in this version")))
}

/// Parses `LOAD MYSQL USER name TO RUNTIME`, with `cursor` at the name.
fn one_user(cursor: &Cursor<'_>) -> Option<Command> {
    let [name @ .., to, runtime] = cursor.tokens.get(cursor.at..)? else {
        return None;
    };
    let name = cursor
        .sql
        .get(name.first()?.start..name.last()?.end())
        .filter(|_| to.is("TO") && runtime.is("RUNTIME"))?;
    if !name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-+_".contains(c))
    {
        return Some(refused(&format!("Invalid name {name}")));
    }
    // FORCE guards against emptying a table by mistake, but this command names the row explicitly.
    Some(Command::Copy(CopyCommand {
        only: Some(name.into()),
        force: true,
        ..CopyCommand::load(vec!["MYSQL USERS"])
    }))
}

fn direction(load: bool, towards: bool, layer: &str) -> Option<(Layer, Layer)> {
    use Layer::{Disk, Memory, Runtime};
    match (load, towards, layer) {
        (true, true, "RUNTIME" | "RUN") | (true, false, "MEMORY" | "MEM") => {
            Some((Memory, Runtime))
        }
        (false, true, "MEMORY" | "MEM")
        | (false, false, "RUNTIME" | "RUN")
        | (true, false, "RUNTIME" | "RUN") => Some((Runtime, Memory)),
        (true, true, "MEMORY" | "MEM") | (true, false, "DISK") => Some((Disk, Memory)),
        (false, true, "DISK") | (false, false, "MEMORY" | "MEM") => Some((Memory, Disk)),
        _ => None,
    }
}

/// Why the options of a LOAD or SAVE are refused.
pub(super) enum OptionError {
    /// The word is not an option, which clients see as a syntax error.
    Unknown,
    /// A known option is misused, as the text explains.
    Invalid(&'static str),
}

/// Reads the rest of the statement as options of `command`.
pub(super) fn options(
    cursor: &mut Cursor<'_>,
    mut command: CopyCommand,
) -> Result<CopyCommand, OptionError> {
    while !cursor.at_end() {
        if cursor.accept_all(&["IF", "REVISION"]) {
            let number = cursor
                .next()
                .and_then(|token| token.text.parse().ok())
                .ok_or(OptionError::Invalid("IF REVISION needs a number"))?;
            command.if_revision = Some(number);
        } else if cursor.accept_all(&["DRY", "RUN"]) {
            command.dry_run = true;
        } else if cursor.accept("FORCE") {
            command.force = true;
        } else if cursor.accept("COMMENT") {
            let text = cursor
                .next()
                .filter(|token| matches!(token.kind, Kind::String | Kind::DoubleQuoted))
                .ok_or(OptionError::Invalid("COMMENT needs a quoted text"))?;
            command.comment = text.unquoted();
        } else if cursor.accept_all(&["WAIT", "ALL"]) {
            let given: Option<u32> = cursor.peek().and_then(|token| token.text.parse().ok());
            cursor.at += usize::from(given.is_some());
            command.wait_all = Some(Duration::from_millis(given.unwrap_or(WAIT_ALL_MS).into()));
        } else {
            return Err(OptionError::Unknown);
        }
    }
    if command.to != Layer::Runtime
        && (command.if_revision.is_some() || command.dry_run || command.force)
    {
        return Err(OptionError::Invalid(
            "IF REVISION, DRY RUN and FORCE belong to LOAD … TO RUNTIME",
        ));
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use Layer::{Disk, Memory, Runtime};

    #[test]
    fn every_synonym_of_every_module_is_known() {
        let spellings = [
            ("LOAD {} TO RUNTIME", Memory, Runtime),
            ("LOAD {} TO RUN", Memory, Runtime),
            ("LOAD {} FROM MEMORY", Memory, Runtime),
            ("LOAD {} FROM MEM", Memory, Runtime),
            ("SAVE {} TO MEMORY", Runtime, Memory),
            ("SAVE {} TO MEM", Runtime, Memory),
            ("SAVE {} FROM RUNTIME", Runtime, Memory),
            ("SAVE {} FROM RUN", Runtime, Memory),
            ("LOAD {} TO MEMORY", Disk, Memory),
            ("LOAD {} TO MEM", Disk, Memory),
            ("LOAD {} FROM DISK", Disk, Memory),
            ("SAVE {} TO DISK", Memory, Disk),
            ("SAVE {} FROM MEMORY", Memory, Disk),
            ("SAVE {} FROM MEM", Memory, Disk),
        ];
        for module in Schema::newest()
            .modules
            .iter()
            .map(|module| module.name)
            .chain(["ALL", "CONFIG"])
        {
            let is_all = matches!(module, "ALL" | "CONFIG");
            for (spelling, from, to) in spellings {
                let sql = spelling.replace("{}", module);
                for text in [
                    sql.clone(),
                    sql.to_lowercase(),
                    format!("/* x */\n  {}  ", sql.replace(' ', "\t \n")),
                ] {
                    let Command::Copy(command) = parse(&text) else {
                        panic!("{text}")
                    };
                    assert_eq!(
                        (command.from, command.to, command.modules.len()),
                        (
                            from,
                            to,
                            if is_all {
                                Schema::newest().modules.len()
                            } else {
                                1
                            }
                        ),
                        "{text}"
                    );
                    assert!(is_all || command.modules == [module]);
                }
            }
        }
    }

    #[test]
    fn options_are_read_in_any_order() {
        let Command::Copy(command) =
            parse("LOAD MYSQL SERVERS TO RUNTIME FORCE COMMENT 'it''s me' IF REVISION 12 dry run")
        else {
            panic!()
        };
        assert_eq!(
            (
                command.if_revision,
                command.dry_run,
                command.force,
                command.comment.as_str()
            ),
            (Some(12), true, true, "it's me")
        );
    }

    #[test]
    fn what_is_not_here_is_refused_and_what_is_misspelt_is_a_syntax_error() {
        for sql in [
            "LOAD CLICKHOUSE USERS TO RUNTIME",
            "SAVE MYSQL USERS TO DISK FORCE",
            "LOAD MYSQL USERS TO RUNTIME IF REVISION x",
        ] {
            assert!(matches!(parse(sql), Command::Refused(_)), "{sql}");
        }
        for sql in [
            "LOAD MYSQL SERVER TO RUNTIME",
            "LOAD MYSQL SERVERS",
            "LOAD",
            "SAVE MYSQL USERS TO RUNTIME",
            "LOAD MYSQL USERS TO RUNTIME NOW",
            "LOAD MYSQL USERS TO 'x'",
        ] {
            assert!(
                matches!(parse(sql), Command::Syntax { near } if near == "LOAD" || near == "SAVE"),
                "{sql}"
            );
        }
    }
}
