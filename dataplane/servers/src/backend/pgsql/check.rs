//! Asks a server which pins of a set have a cause. The answer is one row of [`Findings`].
//!
//! [`Pin::DynamicSql`] can have any cause, so its question is the *full check*: it asks what the
//! session has, and resets the connection to its known settings if it has nothing.
//! The reset must not run if there is state, so the server decides, in a DO block (`check.sql`).
//! The block first looks for objects, locks and the like. Then it resets all settings and restores
//! the tracked ones. If that changes a setting whose name is known, the dynamic SQL has set it: the
//! block undoes the reset, and names the setting. Only custom settings with unknown names change
//! unnoticed. They end here, so that the session never finds an older value on another connection.
//!
//! No reset ends a replication origin. A role that may not ask for its own can have one only from a
//! SECURITY DEFINER function. The servers' own origins begin with `pg_`.
//!
//! A DO block has neither parameters nor a result, so both pass through a transaction-local
//! setting. The texts are then constant, and take three entries of `pg_stat_statements`.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumsql_wire::pgsql::{backend, frontend};

use super::ConnectionState;
use super::settings::{ParameterChange, text_arguments};
use crate::pins::{Pin, PinSet};

const PASS_STEPS: &[u8] =
    b"SELECT WHERE pg_catalog.set_config('quorumsql.check', $1, true) IS NULL";
const READ_FINDINGS: &[u8] = b"SELECT pg_catalog.current_setting('quorumsql.check'), \
    pg_catalog.count(*) FROM pg_catalog.pg_prepared_statement() WHERE NOT from_sql";

static BLOCK: LazyLock<String> = LazyLock::new(|| {
    include_str!("check.sql")
        .replace("{askable}", &PinSet::ASKABLE.question())
        .replace("{origin}", &(Pin::Routine as u8).to_string())
});

/// The server's answer to a check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// The state that the session has.
    pub pins: PinSet,
    /// The settings that dynamic SQL has changed, in lower case.
    pub settings: Vec<String>,
    /// The number of protocol-level statements on the connection, after a full check.
    pub statements: Option<usize>,
}

impl Findings {
    /// Decodes the body of the check's only DataRow.
    pub fn decode(row: &[u8]) -> Option<Self> {
        let [Some(words), statements] = backend::decode_data_row(row).ok()?[..] else {
            return None;
        };
        let mut findings = Self {
            statements: statements.and_then(|count| str::from_utf8(count).ok()?.parse().ok()),
            ..Self::default()
        };
        for word in str::from_utf8(words).ok()?.split_whitespace() {
            match word.parse() {
                Ok(number) => findings.pins.add(Pin::from_number(number)?),
                Err(_) => findings.settings.push(word.to_ascii_lowercase()),
            }
        }
        Some(findings)
    }

    /// Whether the session has nothing, so that a full check has reset the settings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pins.is_empty() && self.settings.is_empty()
    }
}

impl ConnectionState {
    /// Appends the messages that ask about `pins`. A full check also asks for the `custom` settings.
    pub fn encode_check(&self, pins: PinSet, custom: &[Box<str>], out: &mut Vec<u8>) {
        if !pins.has(Pin::DynamicSql) {
            let sql = format!("SELECT {}, NULL", pins.question());
            return frontend::query(out, sql.as_bytes());
        }
        // RESET ALL leaves these two as they are.
        let mut steps = vec![("session_authorization", None), ("role", None)];
        steps.extend(self.steps_between(&self.opened, &self.settings));
        let name = self.name_for_version(&steps);
        if let (Some(name), Some(last)) = (&name, steps.last_mut()) {
            last.1 = Some(name);
        }
        for (sql, arguments) in [
            (
                PASS_STEPS,
                text_arguments(&[Some(&array_of(&steps, custom))]),
            ),
            (BLOCK.as_bytes(), text_arguments(&[])),
            (READ_FINDINGS, text_arguments(&[])),
        ] {
            frontend::parse(out, b"", sql, b"");
            frontend::bind(out, b"", b"", &arguments);
            frontend::execute(out, b"", 0);
        }
        frontend::sync(out);
    }
}

/// The text of a two-dimensional array. Each row has a name, a value, and `t` if it is a step.
fn array_of(steps: &[ParameterChange<'_>], asked: &[Box<str>]) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let step = |(name, value): &ParameterChange<'_>| {
        let value = value.map_or("NULL".into(), quoted);
        format!("{{{},{value},t}}", quoted(name))
    };
    // The server refuses a text that its encoding lacks.
    let asked = asked
        .iter()
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_graphic()));
    let asked = asked.map(|name| format!("{{{},NULL,f}}", quoted(name)));
    let rows: Vec<_> = steps.iter().map(step).chain(asked).collect();
    format!("{{{}}}", rows.join(","))
}

/// A new argument for `setseed()`. Seeds have only 52 bits, so random ones would repeat on a busy
/// node, and the results of `random()` with them. An odd stride visits each seed once.
pub(super) fn new_seed() -> String {
    const SEEDS: u64 = 1 << 52;
    const STRIDE: u64 = 0x9_E377_9B97_F4A7;
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(0).into());
    let seed = NEXT.fetch_add(STRIDE, Ordering::Relaxed) % SEEDS;
    (seed as f64 / SEEDS as f64).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_values_in_the_array() {
        let steps = [
            ("role", None),
            ("a.b", Some("NULL")),
            ("a.c", Some(r#"\"},{"#)),
        ];
        assert_eq!(
            array_of(&steps, &["a.d".into()]),
            r#"{{"role",NULL,t},{"a.b","NULL",t},{"a.c","\\\"},{",t},{"a.d",NULL,f}}"#
        );
    }
}
