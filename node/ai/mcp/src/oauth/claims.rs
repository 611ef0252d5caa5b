//! The claims of a verified token, and the condition on them that an MCP user has.

use serde_json::{Map, Value};

/// The longest subject, as in OpenID Connect. The audit keeps a subject whole.
const MAX_SUBJECT_BYTES: usize = 255;
/// The longest value of `mcp_users.claims`.
const MAX_CONDITION_BYTES: usize = 4096;

/// What the issuer says of a caller. A caller with one of the node's own tokens has no claims.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(Map<String, Value>);

impl Claims {
    /// Returns `None` without a subject: the audit could not name the caller.
    pub(crate) fn new(claims: Map<String, Value>) -> Option<Self> {
        let claims = Self(claims);
        (1..=MAX_SUBJECT_BYTES)
            .contains(&claims.subject().len())
            .then_some(claims)
    }

    /// The claim `sub`; empty for a caller without claims.
    pub(crate) fn subject(&self) -> &str {
        self.get("sub").and_then(Value::as_str).unwrap_or_default()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }
}

/// The column `claims` of `mcp_users`. The default matches no token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition(Map<String, Value>);

impl Condition {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_CONDITION_BYTES {
            return Err(format!("must have at most {MAX_CONDITION_BYTES} bytes"));
        }
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text).map(Self).map_err(|error| {
            format!(r#"must be a JSON object such as {{"groups": "support"}}: {error}"#)
        })
    }

    pub(crate) fn matches(&self, claims: &Claims) -> bool {
        all_match(&self.0, &claims.0)
    }
}

fn all_match(wanted: &Map<String, Value>, given: &Map<String, Value>) -> bool {
    let is_given = |(name, wanted): (&String, &Value)| {
        given.get(name).is_some_and(|given| matches(wanted, given))
    };
    !wanted.is_empty() && wanted.iter().all(is_given)
}

/// A list on either side matches if one of its items does.
fn matches(wanted: &Value, given: &Value) -> bool {
    match (wanted, given) {
        (Value::Array(choices), _) => choices.iter().any(|choice| matches(choice, given)),
        (_, Value::Array(items)) => items.iter().any(|item| matches(wanted, item)),
        (Value::Object(wanted), Value::Object(given)) => all_match(wanted, given),
        _ => !wanted.is_null() && wanted == given,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_must_match_and_nothing_empty_does() {
        let token = r#"{"sub": "u1", "groups": ["support", "eu"], "level": 3, "boss": null,
            "realm_access": {"roles": ["dba"]}}"#;
        let claims = Claims::new(serde_json::from_str(token).unwrap()).unwrap();
        for (condition, expected) in [
            (r#"{"groups": "eu", "level": 3}"#, true),
            (r#"{"sub": ["u0", "u1"]}"#, true),
            (r#"{"realm_access": {"roles": "dba"}}"#, true),
            (r#"{"groups": "eu", "level": 4}"#, false),
            (r#"{"groups": "sup"}"#, false),
            (r#"{"sub": "U1"}"#, false),
            (r#"{"level": "3"}"#, false),
            (r#"{"tenant": "a"}"#, false),
            (r#"{"boss": null}"#, false),
            (r#"{"groups": []}"#, false),
            (r#"{"realm_access": {}}"#, false),
            ("{}", false),
            ("", false),
        ] {
            let found = Condition::parse(condition).unwrap().matches(&claims);
            assert_eq!(found, expected, "{condition}");
        }
    }
}
