//! Commands about configuration files.

use quorumsql_sql::lexer::{Kind, Token};
use quorumsql_store::tables::{ModuleDescription, Schema};

use super::{Command, Cursor, refused};

/// A command that reads or writes a configuration file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FileCommand {
    /// `LOAD x FROM CONFIG`
    Load(Vec<&'static ModuleDescription>),
    /// `SELECT CONFIG FILE`
    Select,
    /// `SELECT CONFIG INTO OUTFILE f`
    SelectInto(String),
    /// `SAVE CONFIG TO FILE f`
    Save(String),
    /// `IMPORT PGBOUNCER CONFIG FROM 'f' [DRY RUN] [IGNORE WARNINGS] [FORCE]`
    ImportPgbouncer(ImportCommand),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ImportCommand {
    pub(crate) file: String,
    pub(crate) dry_run: bool,
    pub(crate) ignore_warnings: bool,
    pub(crate) force: bool,
}

impl FileCommand {
    /// The columns of the result set; empty if the command returns no rows.
    pub(crate) fn columns(&self) -> &'static [&'static str] {
        match self {
            Self::Select => &["Data"],
            Self::ImportPgbouncer(_) => &["kind", "subject", "detail"],
            Self::Load(_) | Self::SelectInto(_) | Self::Save(_) => &[],
        }
    }
}

/// Parses a file command. For any other statement, returns `None` and leaves `cursor` in place.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Command> {
    let command = if cursor.tokens.len() == 3 && cursor.accept_all(&["SELECT", "CONFIG", "FILE"]) {
        FileCommand::Select
    } else if cursor.accept_all(&["SELECT", "CONFIG", "INTO", "OUTFILE"]) {
        FileCommand::SelectInto(file_name(cursor))
    } else if cursor.accept_all(&["SAVE", "CONFIG", "TO", "FILE"]) {
        FileCommand::Save(file_name(cursor))
    } else if cursor.accept("IMPORT") {
        let usage = || {
            refused(
                "expected IMPORT PGBOUNCER CONFIG FROM 'file' [DRY RUN] [IGNORE WARNINGS] [FORCE]",
            )
        };
        return Some(import(cursor).map_or_else(usage, |import| {
            Command::File(FileCommand::ImportPgbouncer(import))
        }));
    } else {
        FileCommand::Load(loaded_modules(cursor.tokens)?)
    };
    Some(Command::File(command))
}

/// The rest of the statement, with or without quotes.
fn file_name(cursor: &Cursor<'_>) -> String {
    cursor.rest().trim_matches(['\'', '"']).to_owned()
}

fn import(cursor: &mut Cursor<'_>) -> Option<ImportCommand> {
    cursor
        .accept_all(&["PGBOUNCER", "CONFIG", "FROM"])
        .then_some(())?;
    let file = cursor
        .next()
        .filter(|token| matches!(token.kind, Kind::String | Kind::DoubleQuoted))?
        .unquoted();
    let dry_run = cursor.accept_all(&["DRY", "RUN"]);
    let ignore_warnings = cursor.accept_all(&["IGNORE", "WARNINGS"]);
    let force = cursor.accept("FORCE");
    cursor.at_end().then_some(ImportCommand {
        file,
        dry_run,
        ignore_warnings,
        force,
    })
}

fn loaded_modules(tokens: &[Token<'_>]) -> Option<Vec<&'static ModuleDescription>> {
    let [load, name @ .., from, config] = tokens else {
        return None;
    };
    if !(load.is("LOAD") && from.is("FROM") && config.is("CONFIG")) {
        return None;
    }
    let name = name
        .iter()
        .map(|word| word.text)
        .collect::<Vec<_>>()
        .join(" ");
    let schema = Schema::newest();
    if name.eq_ignore_ascii_case("ALL") {
        Some(schema.modules.iter().collect())
    } else {
        schema.module(&name).map(|module| vec![module])
    }
}
