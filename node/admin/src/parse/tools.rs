//! CHECKSUM, and the smaller commands that scripts written for ProxySQL send.

use std::time::Duration;

use quorumsql_host::dumps::CoreName;
use quorumsql_store::tables::Schema;

use super::{Command, Cursor, refused};

/// A command of this module. Only admin accounts may use these commands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ToolCommand {
    /// `CHECKSUM [layer] MYSQL SERVERS`. `name` is the subject as typed; the other fields are the key in `table_hash`.
    Checksum {
        name: String,
        layer: &'static str,
        module: &'static str,
        table: &'static str,
    },
    /// `SELECT GLOBAL_CHECKSUM()`.
    GlobalChecksum,
    /// `PULL VERSION MYSQL SERVERS version milliseconds`.
    PullVersion { version: u64, patience: Duration },
    /// `PROXYSQL READONLY`, `PROXYSQL READWRITE`.
    ReadOnly(bool),
    /// `LOGENTRY text`.
    LogEntry(String),
    /// `PROXYSQL COREDUMP [name]`, `PROXYSQL COMPRESSEDCOREDUMP [name]`.
    CoreDump {
        name: Option<CoreName>,
        is_compressed: bool,
    },
    /// `PROXYSQL MEMPROFILE START`.
    StartProfile,
    /// `PROXYSQL MEMPROFILE STOP`.
    StopProfile,
    /// A command that has no effect in quorumsql, with the reason.
    Needless(&'static str),
}

impl ToolCommand {
    /// The columns of the result set; empty if the command returns no rows.
    pub(crate) fn columns(&self) -> &'static [&'static str] {
        match self {
            Self::Checksum { .. } => &["table", "checksum"],
            Self::GlobalChecksum => &["CHECKSUM"],
            Self::PullVersion { .. } => &["version"],
            _ => &[],
        }
    }
}

/// Parses a tool command, with `cursor` at the first word. `None` = another module's command.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Command> {
    if cursor.accept("LOGENTRY") {
        return Some(Command::Tool(ToolCommand::LogEntry(
            cursor.rest().to_owned(),
        )));
    }
    for (verb, is_compressed) in [("COREDUMP", false), ("COMPRESSEDCOREDUMP", true)] {
        if cursor.accept_all(&["PROXYSQL", verb]) {
            return Some(core_dump(cursor.rest(), is_compressed));
        }
    }
    let words: Vec<String> = cursor
        .tokens
        .iter()
        .take(8)
        .map(|token| token.text.to_ascii_uppercase())
        .collect();
    let command = match words
        .iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .as_slice()
    {
        ["CHECKSUM", "DISK", what @ ..] => checksum("disk", what)?,
        ["CHECKSUM", "RUNTIME" | "RUN", what @ ..] => checksum("runtime", what)?,
        ["CHECKSUM", "MEMORY" | "MEM", what @ ..] | ["CHECKSUM", what @ ..] => {
            checksum("memory", what)?
        }
        ["SELECT", "GLOBAL_CHECKSUM", "(", ")"] => ToolCommand::GlobalChecksum,
        ["PULL", "VERSION", "MYSQL", "SERVERS", numbers @ ..] => {
            match numbers
                .iter()
                .map(|number| number.parse().ok())
                .collect::<Vec<_>>()[..]
            {
                [Some(version), Some(millis)] => ToolCommand::PullVersion {
                    version,
                    patience: Duration::from_millis(millis),
                },
                _ => return Some(refused("Invalid argument")),
            }
        }
        ["PROXYSQL", mode @ ("READONLY" | "READWRITE")] => {
            ToolCommand::ReadOnly(*mode == "READONLY")
        }
        ["SIGNAL", "MYSQL", "THREADS"] => {
            ToolCommand::Needless("workers notice changes by themselves")
        }

        ["PROXYSQL", "FLUSH", "CONFIGDB"] => {
            ToolCommand::Needless("the disk layer is replicated, not a file that can be replaced")
        }
        ["PROXYSQL", "CLUSTER_NODE_UUID", ..] => {
            return Some(refused(
                "a ProxySQL cannot be a member of this cluster: nodes use `quorumsql join`",
            ));
        }
        ["PROXYSQL", "MEMPROFILE", "START"] => ToolCommand::StartProfile,
        ["PROXYSQL", "MEMPROFILE", "STOP"] => ToolCommand::StopProfile,
        ["PROXYSQL", "MEMPROFILE", ..] => {
            return Some(refused("expected PROXYSQL MEMPROFILE START | STOP"));
        }
        ["PROXYSQL", "GCOV", ..] | ["PROXYSQLTEST", ..] => {
            return Some(refused(
                "the commands of ProxySQL's test builds are not available",
            ));
        }
        _ => return None,
    };
    Some(Command::Tool(command))
}

fn core_dump(written: &str, is_compressed: bool) -> Command {
    let written = written.trim_matches(['\'', '"']);
    match CoreName::new(written) {
        None if !written.is_empty() => refused(
            "a core file goes into dumps/ of the data directory: its name may have letters, digits and . _ -",
        ),
        name => Command::Tool(ToolCommand::CoreDump {
            name,
            is_compressed,
        }),
    }
}

/// Resolves the subject of CHECKSUM: a table's name in words, or a module of variables.
fn checksum(layer: &'static str, what: &[&str]) -> Option<ToolCommand> {
    let name = what.join(" ");
    let wanted = what
        .join("_")
        .to_ascii_lowercase()
        .replace("mysql_aurora", "mysql_aws_aurora");
    let mut tables = Schema::newest()
        .modules
        .iter()
        .flat_map(|module| module.tables.iter().map(move |table| (module, *table)));
    let (module, table) = tables.find(|(module, table)| {
        if module.variable_prefix.is_some() {
            module.name == name
        } else {
            *table == wanted
        }
    })?;
    Some(ToolCommand::Checksum {
        name,
        layer,
        module: module.name,
        table,
    })
}
