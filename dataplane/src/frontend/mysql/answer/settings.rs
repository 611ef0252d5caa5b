//! Follows a session's SETs: finds those that have run, and the values that only the server knows.

use std::borrow::Cow;

use quorumsql_servers::backend::mysql::Backend;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::settings::{REPORT_CHANGES, SQL_MODE, has_mode, sql_mode};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::sql::{Effects, ExecutedSets, SettingChanges, StatementClass};

use crate::frontend::mysql::request::Request;

/// The values read back after a SET: the computed variables, then `sql_mode` if that was read.
pub(crate) type SetValues = Vec<Option<String>>;

const CLIENT_CHARSET: &str = "character_set_client";
/// A statement with these effects may report a mode that has ended with the statement.
const OWN_MODE: Effects = Effects::SETS_FOR_ITSELF.with(Effects::CALLS_UNKNOWN);

impl Request {
    /// The tracked settings that the request has changed, given its `answer`.
    #[inline]
    pub(crate) fn changed_settings(
        &self,
        answer: &ServerResponse,
    ) -> Option<Cow<'_, SettingChanges>> {
        if self.facts.sets.is_some() {
            return Some(Cow::Owned(self.executed_sets(answer)?.changes));
        }
        (self.changes().filter(|_| answer.error.is_none())).map(Cow::Borrowed)
    }

    /// The `sql_mode` and the client's character set that the server reports after a SET that the
    /// session cannot follow. They decide which parts of later texts are values.
    #[cold]
    pub(crate) fn reported_text_mode(&self, answer: &ServerResponse) -> SettingChanges {
        let mut known = SettingChanges::default();
        let effects = self.facts.effects;
        let is_lasting = if self.facts.class == StatementClass::Set {
            !effects.contains(Effects::SETS_FOR_ITSELF)
        } else {
            let may_set = Effects::SESSION_SETTING | Effects::EXECUTE_TEXT | Effects::AMBIGUOUS;
            effects.intersects(may_set) && !effects.intersects(OWN_MODE)
        };
        if !is_lasting {
            return known;
        }
        let mode = told_sql_mode(answer).and_then(sql_mode);
        known.variables.extend(mode.map(|mode| (SQL_MODE, mode)));
        let charset = told_value(answer, CLIENT_CHARSET)
            .filter(|name| !name.is_empty() && name.iter().all(u8::is_ascii_alphanumeric))
            .map(|name| String::from_utf8_lossy(name).into_owned());
        known
            .variables
            .extend(charset.map(|name| (CLIENT_CHARSET, name)));
        known
    }

    /// The SETs of a multi-statement text that have run.
    #[cold]
    pub(crate) fn executed_sets(&self, answer: &ServerResponse) -> Option<ExecutedSets> {
        let sets = self.facts.sets.as_ref().filter(|_| self.command.runs())?;
        sets.executed(answer.error.as_ref().map(|_| answer.further_results))
    }

    /// Whether a multi-statement text has failed, and the answer does not show which SETs have run.
    #[inline]
    pub(crate) fn has_doubtful_sets(&self, answer: &ServerResponse) -> bool {
        self.facts.sets.is_some() && self.executed_sets(answer).is_none()
    }

    /// Whether the SETs of a multi-statement text explain all changes that the server has reported.
    /// A server reports a changed session at most once for each statement.
    #[cold]
    pub(crate) fn sets_explain_reports(&self, answer: &ServerResponse) -> bool {
        let is_report = |change: &_| matches!(change, Ok(Change::State(true)) | Err(_));
        let reports = changes(&answer.state).filter(is_report).count();
        (self.executed_sets(answer)).is_some_and(|sets| (1..=sets.reports).contains(&reports))
    }

    /// Whether the server must be asked for values after a SET, or be told to report again.
    #[inline]
    pub(crate) fn has_open_settings(&self, answer: &ServerResponse) -> bool {
        self.changed_settings(answer).is_some_and(|set| {
            set.sets_reports || !set.computed.is_empty() || self.hides_sql_mode(&set, answer)
        })
    }

    /// Whether the answer may lack the new `sql_mode`. The SET may turn off its report, as the
    /// first SET of MariaDB's Connector/J does, or a later statement may report a mode of its own.
    fn hides_sql_mode(&self, set: &SettingChanges, answer: &ServerResponse) -> bool {
        let is_in_doubt =
            || self.facts.effects.intersects(OWN_MODE) || told_sql_mode(answer).is_none();
        set.sql_mode && (set.sets_reports || self.facts.statements > 1 && is_in_doubt())
    }

    /// Reads the open values from the server that has given `answer`.
    pub(crate) async fn read_settings(
        &self,
        server: &mut Backend,
        answer: &ServerResponse,
    ) -> Result<SetValues, BrokenBackend> {
        let Some(set) = self.changed_settings(answer) else {
            return Ok(Vec::new());
        };
        if set.sets_reports && server.has_session_tracking() {
            let _told = server.run(REPORT_CHANGES).await?;
        }
        let computed = set.computed.iter().map(|place| set.variables[*place].0);
        let names: Vec<_> = computed
            .chain(self.hides_sql_mode(&set, answer).then_some(SQL_MODE))
            .collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        server.select_variables(&names).await
    }

    /// The changes of `set` as literals, and whether they are complete. If not, the settings cannot
    /// be restored on another connection.
    pub(crate) fn settings_behind(
        &self,
        set: &SettingChanges,
        answer: &ServerResponse,
        values: &[Option<String>],
    ) -> (SettingChanges, bool) {
        let mut known = set.with_values(values);
        let mut is_all = known.variables.len() == set.variables.len();
        if set.sql_mode {
            let told = if self.hides_sql_mode(set, answer) {
                values.last().and_then(Option::as_deref).map(str::as_bytes)
            } else {
                told_sql_mode(answer)
            };
            let mode = told.and_then(sql_mode);
            // Under ORACLE, the server parses another grammar.
            is_all &= mode.as_ref().is_some_and(|mode| !has_mode(mode, "ORACLE"));
            known.variables.extend(mode.map(|mode| (SQL_MODE, mode)));
        }
        (known, is_all)
    }
}

fn told_sql_mode(answer: &ServerResponse) -> Option<&[u8]> {
    told_value(answer, SQL_MODE)
}

/// The last value that `answer` reports for `variable`.
fn told_value<'a>(answer: &'a ServerResponse, variable: &str) -> Option<&'a [u8]> {
    let values = changes(&answer.state).filter_map(|change| match change {
        Ok(Change::Variable { name, value }) if name == variable.as_bytes() => Some(value),
        _ => None,
    });
    values.last()
}
