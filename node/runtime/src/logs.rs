//! The variables of the query event log, the audit log and the slow log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_config::logs::{FileSettings, Format, LogKind, LogSettings, file_name};

use crate::variable_map::{Prefixed, VariableMap, prefix};

/// Reads the log settings; `None` if nothing is logged.
pub(super) fn settings(from: &Prefixed<'_>) -> Option<Arc<LogSettings>> {
    let settings = LogSettings {
        files: LogKind::ALL.map(|kind| file(from, kind)),
        default_log: from.flag("eventslog_default_log", false),
        sample_one_in: from.number("eventslog_rate_limit", 1),
        parameters: from.flag("eventslog_stmt_parameters", false),
        extended: from.flag("eventslog_extended", false),
        ring_events: from.number("eventslog_buffer_history_size", 0),
        ring_text_bytes: from.number("eventslog_buffer_max_query_length", 32_768),
        slow_rate: from.number("slowlog_rate", 50),
        slow_literals: from.flag("slowlog_literals", false),
        times_servers: from.flag("stats_time_backend_query", false),
        errors: from.flag("verbose_query_error", false),
        warnings: from.flag("log_mysql_warnings_enabled", false),
    };
    let is_on = settings.errors
        || settings.warnings
        || settings.times_servers
        || settings.ring_events > 0
        || settings.files.iter().any(Option::is_some);
    is_on.then(|| Arc::new(settings))
}

fn file(from: &Prefixed<'_>, kind: LogKind) -> Option<Arc<FileSettings>> {
    let variable = |name: &str| format!("{}_{name}", kind.name());
    let name = file_name(from.text(&variable("filename"))?).ok()?;
    let is_binary = kind == LogKind::Events && from.number("eventslog_format", 1) == 1;
    // Slow statements are rare and an operator is waiting for them, so flush at once.
    let flush_bytes = if kind == LogKind::Slow { 0 } else { 4096 };
    Some(Arc::new(FileSettings {
        name: name.into(),
        format: if is_binary {
            Format::Binary
        } else {
            Format::Json
        },
        max_bytes: from.number(&variable("filesize"), 100 << 20),
        flush_bytes: from.number(&variable("flush_size"), flush_bytes),
        flush_after: from.millis(&variable("flush_timeout"), Duration::from_secs(1)),
    }))
}

/// The `*_filename` variables that are set, with their values.
fn named<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Vec<(String, &'a str)> {
    let variables = [Protocol::Mysql, Protocol::Pgsql]
        .into_iter()
        .flat_map(|protocol| {
            LogKind::ALL.map(|kind| format!("{}-{}_filename", prefix(protocol), kind.name()))
        });
    let with_value = |variable: String| {
        let value = value_of(&variable).filter(|value| !value.is_empty())?;
        Some((variable, value))
    };
    variables.filter_map(with_value).collect()
}

/// The first `*_filename` variable that is invalid or names another log's file, and the reason.
pub(super) fn refusal<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Option<(String, String)> {
    let named = named(value_of);
    named
        .iter()
        .enumerate()
        .find_map(|(at, (variable, value))| {
            let why = match file_name(value) {
                Err(why) => why.to_owned(),
                name => {
                    let (other, _) = named[..at]
                        .iter()
                        .find(|(_, other)| file_name(other) == name)?;
                    format!("must differ from {other}: each log has files of its own")
                }
            };
            Some((variable.clone(), why))
        })
}

/// The warnings about log file names for a LOAD of `modules`. These cannot be errors: a LOAD is
/// checked only against its own module's rows, and `directory` differs from node to node.
pub(super) fn warnings(
    variables: &VariableMap,
    modules: &[String],
    directory: &Path,
) -> Vec<String> {
    let is_loaded = |variable: &str| {
        let module = format!("{} VARIABLES", &variable[..5]);
        modules
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&module))
    };
    let mut named = named(|variable| variables.get(variable));
    named.retain(|(variable, _)| is_loaded(variable));
    let elsewhere = named.iter().filter_map(|(variable, value)| {
        let path = directory.join(file_name(value).ok()?);
        (directory.join(value) != path).then(|| {
            format!(
                "{variable}: logs are written to [node] logs_dir only, so this node's files are {}.*",
                path.display()
            )
        })
    });
    let shared = refusal(|variable| variables.get(variable)).filter(|_| !named.is_empty());
    elsewhere
        .chain(shared.map(|(variable, why)| format!("{variable} {why}")))
        .collect()
}
