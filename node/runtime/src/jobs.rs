//! Rows of `scheduler`.

use std::path::PathBuf;
use std::time::Duration;

use quorumsql_store::command::TableRows;

use crate::row::each;

/// An active row of `scheduler`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Job {
    /// The column `id`.
    pub id: i64,
    /// Time between two starts.
    pub interval: Duration,
    /// The column `filename`.
    pub program: PathBuf,
    /// `arg1` to `arg5`, up to the first NULL.
    pub arguments: Vec<String>,
}

/// Parses the module `SCHEDULER`, which has one table, or none below feature level 4.
pub(super) fn parse(tables: &[TableRows]) -> Result<Vec<Job>, String> {
    let Some(table) = tables.first() else {
        return Ok(Vec::new());
    };
    let jobs = each(table, |row| {
        let job = Job {
            id: row.number("id")?,
            interval: Duration::from_millis(row.number("interval_ms")?),
            program: row.text("filename")?.into(),
            arguments: (1..=5)
                .map_while(|n| row.optional_text(&format!("arg{n}")).transpose())
                .collect::<Result<_, _>>()?,
        };
        Ok(row.flag("active")?.then_some(job))
    })?;
    Ok(jobs.into_iter().flatten().collect())
}
