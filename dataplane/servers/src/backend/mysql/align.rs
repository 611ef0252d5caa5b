//! Gives a connection the settings of a session before a statement runs on it.
//!
//! Usually nothing differs and nothing is sent. Otherwise all commands go out in one write, and
//! their responses are read afterwards.

use std::sync::Arc;

use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::mysql::command::byte;

use super::Backend;
use super::call::{BrokenBackend, query};
use super::settings::Settings;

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

const SCHEMA: &str = "";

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
                None,
                query(if goal.autocommit {
                    "SET autocommit=1"
                } else {
                    "SET autocommit=0"
                }),
            ));
        }
        if have.multi_statements != goal.multi_statements {
            steps.push((
                None,
                vec![byte::SET_OPTION, u8::from(!goal.multi_statements), 0],
            ));
        }
        let is_ignored = |name| {
            self.state
                .setup
                .as_ref()
                .is_some_and(|setup| setup.ignores(name))
        };
        steps.extend(
            have.changes_to(goal, self.state.product, &self.state.login.names)
                .into_iter()
                .filter(|(name, _)| !is_ignored(name))
                .map(|(name, sql)| (Some(name), query(&sql))),
        );
        if have.schema != goal.schema && !goal.schema.is_empty() {
            steps.push((
                Some(SCHEMA),
                [&[byte::INIT_DB], goal.schema.as_bytes()].concat(),
            ));
        }
        let (names, payloads): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let (mut settings, mut refused) = (goal.clone(), None);
        if goal.schema.is_empty() {
            // A connection cannot drop its schema, and the USE that should replace it may fail.
            settings.schema.clone_from(&have.schema);
        }
        for (name, outcome) in names.into_iter().zip(self.pipeline(&payloads).await?) {
            let Err(payload) = outcome else { continue };
            match name {
                Some(SCHEMA) => settings.schema.clone_from(&have.schema),
                // Ignore the error: variables that only MySQL or only MariaDB has are harmless.
                Some(_) if is_unknown_variable(&payload) => continue,
                Some(name) => {
                    let variables = Arc::make_mut(&mut settings.variables);
                    variables.remove(name);
                    variables.extend(
                        have.variables
                            .get(name)
                            .map(|literal| (name, literal.clone())),
                    );
                }
                None => {}
            }
            refused = refused.or((!changes_settings).then_some(payload));
        }
        self.state.settings = settings;
        refused.map_or(Ok(()), |payload| Err(AlignError::Refused(payload)))
    }
}

/// Whether the error means that the server lacks a variable or value: 1064 (syntax), 1193 (unknown
/// variable), 1651 (query cache disabled), 1210 (for `sql_generate_invisible_primary_key`) or 1273
/// (unknown collation).
fn is_unknown_variable(payload: &[u8]) -> bool {
    ErrPacket::decode(payload).is_ok_and(|err| matches!(err.code, 1064 | 1193 | 1210 | 1273 | 1651))
}
