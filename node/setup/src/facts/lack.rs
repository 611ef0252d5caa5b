//! The JSON in which a member reports a server's [`Lack`]s, and a remedy as a step of a script.

use quorumsql_host::escape::one_line;
use quorumsql_topology::promotion::{Lack, LackKind, Remedy};
use serde::{Deserialize, Serialize};

const BY_HAND: &str = "-- By hand: ";

/// A list of lacks in an answer. Of a lack's kind, an answer tells only whether it prevents the
/// protection.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Json>", into = "Vec<Json>")]
pub(crate) struct Lacks(pub(crate) Vec<Lack>);

/// A change of one server's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    /// A statement on each line, or a comment with the instruction.
    pub(crate) text: String,
    pub(crate) needs_restart: bool,
}

impl Step {
    /// `None` for the SQL of an account, which replicates and is among a finding's `sql`.
    pub(crate) fn of(remedy: &Remedy) -> Option<Self> {
        // `ALTER SYSTEM` must be sent alone. The last part may be a comment.
        let sql = |sql: &str| {
            let end = if sql.contains("; --") { "" } else { ";" };
            one_line(sql).replace("; ", ";\n") + end
        };
        let by_hand = |text: &str| format!("{BY_HAND}{}", one_line(text));
        let (text, needs_restart) = match remedy {
            Remedy::AccountSql(_) => return None,
            Remedy::Setting(text) => (sql(text), false),
            Remedy::SettingAtRestart(text) => (sql(text), true),
            Remedy::Restart(text) => (by_hand(text), true),
            Remedy::Advice(text) => (by_hand(text), false),
        };
        Some(Self {
            text,
            needs_restart,
        })
    }
}

/// The fields that members of the previous release write and read.
#[derive(Serialize, Deserialize)]
struct Json {
    problem: String,
    remedy: String,
    is_account_sql: bool,
    step: Option<Step>,
    blocks: bool,
}

impl From<Lacks> for Vec<Json> {
    fn from(lacks: Lacks) -> Self {
        let write = |lack: Lack| Json {
            blocks: lack.prevents_protection(),
            problem: lack.problem,
            remedy: lack.remedy.to_string(),
            is_account_sql: matches!(lack.remedy, Remedy::AccountSql(_)),
            step: Step::of(&lack.remedy),
        };
        lacks.0.into_iter().map(write).collect()
    }
}

impl From<Vec<Json>> for Lacks {
    fn from(list: Vec<Json>) -> Self {
        let read = |json: Json| Lack {
            problem: json.problem,
            remedy: read_remedy(json.remedy, json.step),
            kind: if json.blocks {
                LackKind::Blocking
            } else {
                LackKind::Advisory
            },
        };
        Self(list.into_iter().map(read).collect())
    }
}

/// The remedy that is displayed as `text`, and has `step`.
fn read_remedy(text: String, step: Option<Step>) -> Remedy {
    let Some(step) = step else {
        return Remedy::AccountSql(text);
    };
    match (step.text.starts_with(BY_HAND), step.needs_restart) {
        (true, true) => Remedy::Restart(text),
        (true, false) => Remedy::Advice(text),
        (false, true) => {
            let reminder = Remedy::SettingAtRestart(String::new()).to_string();
            Remedy::SettingAtRestart(text.trim_end_matches(&reminder).into())
        }
        (false, false) => Remedy::Setting(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lack(remedy: Remedy, kind: LackKind) -> Lack {
        Lack {
            problem: "lacks it".into(),
            remedy,
            kind,
        }
    }

    #[test]
    fn every_remedy_survives_an_answer() {
        let remedies = [
            Remedy::AccountSql,
            Remedy::Setting,
            Remedy::SettingAtRestart,
            Remedy::Restart,
            Remedy::Advice,
        ];
        for kind in [LackKind::Blocking, LackKind::Advisory] {
            let lacks = remedies.map(|remedy| lack(remedy("SET a; SET b".into()), kind));
            let json = serde_json::to_string(&Lacks(lacks.to_vec())).unwrap();
            assert_eq!(serde_json::from_str::<Lacks>(&json).unwrap().0, lacks);
        }
    }

    #[test]
    fn an_answer_has_the_fields_of_the_previous_release() {
        let lossy = lack(Remedy::SettingAtRestart("SET a".into()), LackKind::Lossy);
        let expected = json!([{
            "problem": "lacks it",
            "remedy": "SET a; -- then restart the server",
            "is_account_sql": false,
            "step": {"text": "SET a;", "needs_restart": true},
            "blocks": true,
        }]);
        assert_eq!(serde_json::to_value(Lacks(vec![lossy])).unwrap(), expected);
    }
}
