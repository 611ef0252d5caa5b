//! Gives a connection the settings of a session before a statement runs on it.
//!
//! Usually nothing differs and nothing is sent. Otherwise all commands go out in one write, and
//! their responses are read afterwards.

use std::sync::Arc;

use quorumsql_wire::mysql::command::byte;

use super::call::{BrokenBackend, query};
use super::settings::Settings;
use super::{Backend, Leftovers};

/// Why a connection could not be given a session's settings.
#[derive(Debug)]
pub enum AlignError {
    /// The server rejected a setting. The client gets this ERR payload; the connection stays
    /// usable.
    Refused(Vec<u8>),
    /// The connection is unusable.
    Broken(BrokenBackend),
}

impl From<BrokenBackend> for AlignError {
    fn from(error: BrokenBackend) -> Self {
        Self::Broken(error)
    }
}

/// The setting that a command changes.
#[derive(Clone, Copy)]
enum Step {
    /// `autocommit` or multiple statements.
    Option,
    Schema,
    Variable(&'static str),
    /// A character set that is in force only while user variables are set.
    CharsetOfUserVariables,
    UserVariables,
}

impl Backend {
    /// Sends the commands that change the connection's settings to `goal`.
    ///
    /// `changes_settings` says that the client's next command is a SET or USE. That command runs
    /// even if the server rejects a setting, because the command may replace the setting.
    pub async fn align(
        &mut self,
        goal: &Settings,
        changes_settings: bool,
    ) -> Result<(), AlignError> {
        let have = self.state.settings.clone();
        let mut steps = Vec::new();
        if have.autocommit != goal.autocommit {
            steps.push((
                Step::Option,
                query(if goal.autocommit {
                    "SET autocommit=1"
                } else {
                    "SET autocommit=0"
                }),
            ));
        }
        if have.multi_statements != goal.multi_statements {
            steps.push((
                Step::Option,
                vec![byte::SET_OPTION, u8::from(!goal.multi_statements), 0],
            ));
        }
        let is_ignored = |name| {
            self.state
                .setup
                .as_ref()
                .is_some_and(|setup| setup.ignores(name))
        };
        let product = self.state.product;
        let login_names = &self.state.login.names;
        steps.extend(
            have.changes_to(goal, product, login_names)
                .into_iter()
                .filter(|(name, _)| !is_ignored(name))
                .map(|(name, sql)| (Step::Variable(name), query(&sql))),
        );
        for (name, sql) in have.user_changes_to(goal, product, login_names) {
            let step = match name {
                Some(name) if is_ignored(name) => continue,
                Some(_) => Step::CharsetOfUserVariables,
                None => Step::UserVariables,
            };
            steps.push((step, [&[byte::QUERY], &sql[..]].concat()));
        }
        if have.schema != goal.schema && !goal.schema.is_empty() {
            steps.push((
                Step::Schema,
                [&[byte::INIT_DB], goal.schema.as_bytes()].concat(),
            ));
        }
        let (steps, payloads): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let mut settings = goal.clone();
        let mut refused = None;
        if goal.schema.is_empty() {
            // A connection cannot drop its schema, and the USE that should replace it may fail.
            settings.schema.clone_from(&have.schema);
        }
        for (step, outcome) in steps.into_iter().zip(self.pipeline(&payloads).await?) {
            let Err(payload) = outcome else { continue };
            match step {
                Step::Schema => settings.schema.clone_from(&have.schema),
                // The connection may still have another client's value, so no statement may run.
                Step::UserVariables | Step::CharsetOfUserVariables => {
                    self.state.leave(Leftovers::OfSession);
                    settings.user_variables = have.user_variables.clone();
                    refused = refused.or(Some(payload));
                    continue;
                }
                Step::Variable(name) => {
                    let variables = Arc::make_mut(&mut settings.variables);
                    // An earlier step may have changed the former value, as SET NAMES changes the
                    // collation. The empty literal differs from that of every session.
                    if have.variables.contains_key(name) {
                        variables.insert(name, String::new());
                    } else {
                        variables.remove(name);
                    }
                }
                Step::Option => {
                    settings.autocommit = self.state.settings.autocommit;
                }
            }
            refused = refused.or((!changes_settings).then_some(payload));
        }
        self.state.settings = settings;
        refused.map_or(Ok(()), |payload| Err(AlignError::Refused(payload)))
    }
}
