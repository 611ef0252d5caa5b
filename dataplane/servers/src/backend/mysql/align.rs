//! Bringing a connection to a session's settings before a statement. On the usual path nothing differs and nothing is
//! sent; what differs goes in one piece, and the answers are read behind it.

use std::sync::Arc;

use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::mysql::command::byte;

use super::Backend;
use super::call::{BrokenBackend, query};
use super::settings::Settings;

/// Why a statement cannot run on the connection.
#[derive(Debug)]
pub enum AlignError {
    /// The server refused; the payload of its ERR goes to the client, the connection stays good.
    Refused(Vec<u8>),
    /// The connection is of no use any more.
    Broken(BrokenBackend),
}

impl From<BrokenBackend> for AlignError {
    fn from(error: BrokenBackend) -> Self {
        Self::Broken(error)
    }
}

const SCHEMA: &str = "";

impl Backend {
    /// Sends what differs from `goal`. `changes_settings` = the command behind it is a SET or a USE: it runs though the server refuses what it
    /// may take the place of.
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
            // Nothing takes a schema off a connection, and the USE that is to replace it may fail.
            settings.schema.clone_from(&have.schema);
        }
        for (name, outcome) in names.into_iter().zip(self.pipeline(&payloads).await?) {
            let Err(payload) = outcome else { continue };
            match name {
                Some(SCHEMA) => settings.schema.clone_from(&have.schema),
                // It is left out quietly: names of the other product are harmless.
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

/// 1064, 1193, 1651, 1210 of `sql_generate_invisible_primary_key`, and 1273 of a collation.
fn is_unknown_variable(payload: &[u8]) -> bool {
    ErrPacket::decode(payload).is_ok_and(|err| matches!(err.code, 1064 | 1193 | 1210 | 1273 | 1651))
}
