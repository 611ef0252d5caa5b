//! A server's unmet requirement for a promotion, in the form in which a member reports it.

use quorumsql_host::escape::one_line;
use quorumsql_topology::promotion::{self, Remedy};
use serde::{Deserialize, Serialize};

/// A [`promotion::Lack`] in an answer, with its remedy spelled out.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LackReport {
    pub(crate) problem: String,
    pub(crate) remedy: String,
    /// The remedy is a `GRANT` or `ALTER ROLE`.
    pub(crate) is_account_sql: bool,
    /// The remedy as a step of the server's script.
    pub(crate) step: Option<Step>,
    /// The executor does not rely on the server until the problem is fixed.
    pub(crate) blocks: bool,
}

/// A change of one server's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    /// A statement on each line, or a comment with the instruction.
    pub(crate) text: String,
    pub(crate) needs_restart: bool,
}

impl From<promotion::Lack> for LackReport {
    fn from(lack: promotion::Lack) -> Self {
        Self {
            blocks: lack.prevents_protection(),
            problem: lack.problem,
            remedy: lack.remedy.to_string(),
            is_account_sql: matches!(lack.remedy, Remedy::AccountSql(_)),
            step: Step::of(lack.remedy),
        }
    }
}

impl Step {
    /// `None` for the SQL of an account, which replicates and is among a finding's `sql`.
    pub(crate) fn of(remedy: Remedy) -> Option<Self> {
        // `ALTER SYSTEM` must be sent alone. The last part may be a comment.
        let sql = |sql: &str| {
            let end = if sql.contains("; --") { "" } else { ";" };
            one_line(sql).replace("; ", ";\n") + end
        };
        let by_hand = |text: &str| format!("-- By hand: {}", one_line(text));
        let (text, needs_restart) = match remedy {
            Remedy::AccountSql(_) => return None,
            Remedy::Setting(text) => (sql(&text), false),
            Remedy::SettingAtRestart(text) => (sql(&text), true),
            Remedy::Restart(text) => (by_hand(&text), true),
            Remedy::Advice(text) => (by_hand(&text), false),
        };
        Some(Self {
            text,
            needs_restart,
        })
    }
}
