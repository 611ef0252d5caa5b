//! A SET that the session follows: the values that only its server knows.

use quorumsql_servers::backend::mysql::Backend;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::settings::{REPORT_CHANGES, SQL_MODE, sql_mode};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::sql::SettingChanges;

use super::request::Request;

/// What a server has selected behind a SET: the computed variables, then `sql_mode` if it is asked.
pub(super) type SetValues = Vec<Option<String>>;

impl Request {
    /// Whether it is a SET behind which the server must be asked, or told to report again.
    pub(super) fn has_open_settings(&self) -> bool {
        self.changes().is_some_and(|set| {
            set.sets_reports || !set.computed.is_empty() || self.hides_sql_mode(set)
        })
    }

    /// Whether the answer may lack the new `sql_mode`: the SET turns off its report, as the first
    /// one of MariaDB's Connector/J does, or another statement stands behind it.
    fn hides_sql_mode(&self, set: &SettingChanges) -> bool {
        set.sql_mode && (set.sets_reports || self.facts.statements > 1)
    }

    /// Asks the server on which the SET has run.
    pub(super) async fn read_settings(
        &self,
        server: &mut Backend,
    ) -> Result<SetValues, BrokenBackend> {
        let Some(set) = self.changes() else {
            return Ok(Vec::new());
        };
        if set.sets_reports && server.has_reports() {
            let _told = server.run(REPORT_CHANGES).await?;
        }
        let computed = set.computed.iter().map(|place| set.variables[*place].0);
        let names: Vec<_> = computed
            .chain(self.hides_sql_mode(set).then_some(SQL_MODE))
            .collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        server.select_variables(&names).await
    }

    /// What `set` has changed, as literals, and whether that is all: else no other connection can
    /// be given it.
    pub(super) fn settings_behind(
        &self,
        set: &SettingChanges,
        answer: &ServerResponse,
        values: &[Option<String>],
    ) -> (SettingChanges, bool) {
        let mut known = set.with_values(values);
        let mut is_all = known.variables.len() == set.variables.len();
        if set.sql_mode {
            let told = if self.hides_sql_mode(set) {
                values.last().and_then(Option::as_deref).map(str::as_bytes)
            } else {
                told_sql_mode(answer)
            };
            let mode = told.and_then(sql_mode);
            is_all &= mode.is_some();
            known.variables.extend(mode.map(|mode| (SQL_MODE, mode)));
        }
        (known, is_all)
    }
}

fn told_sql_mode(answer: &ServerResponse) -> Option<&[u8]> {
    let values = changes(&answer.state).filter_map(|change| match change {
        Ok(Change::Variable {
            name: b"sql_mode",
            value,
        }) => Some(value),
        _ => None,
    });
    values.last()
}
