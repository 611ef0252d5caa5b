//! The claims of a verified token, and the condition on them that an MCP user has.

use serde_json::{Map, Value};

/// The longest subject, as in OpenID Connect. The audit keeps a subject whole.
const MAX_SUBJECT_BYTES: usize = 255;
/// The longest value of `mcp_users.claims`.
const MAX_CONDITION_BYTES: usize = 4096;
/// The claims whose string is a list of words (RFC 9068; `scp` is Entra ID's and Okta's).
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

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

    /// The claim with this name, or else the nested claim with this path, such as
    /// `realm_access.roles`.
    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).or_else(|| {
            let mut path = name.split('.');
            let outer = self.0.get(path.next()?)?;
            path.try_fold(outer, |value, key| value.get(key))
        })
    }

    /// The claim as a list. Some issuers send a list of one item as that item.
    pub(crate) fn list(&self, name: &str) -> Option<Vec<Value>> {
        Some(match self.get(name)? {
            scopes if SCOPE_CLAIMS.contains(&name) => {
                words(scopes).into_iter().map(Value::from).collect()
            }
            Value::Array(items) => items.clone(),
            item => vec![item.clone()],
        })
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
        given
            .get(name)
            .is_some_and(|given| match SCOPE_CLAIMS.contains(&name.as_str()) {
                true => has_scopes(wanted, given),
                false => matches(wanted, given),
            })
    };
    !wanted.is_empty() && wanted.iter().all(is_given)
}

/// A string matches if `given` has each of its words.
fn has_scopes(wanted: &Value, given: &Value) -> bool {
    match wanted {
        Value::Array(choices) => choices.iter().any(|choice| has_scopes(choice, given)),
        Value::String(_) => {
            let wanted = words(wanted);
            let given = words(given);
            !wanted.is_empty() && wanted.iter().all(|word| given.contains(word))
        }
        _ => matches(wanted, given),
    }
}

fn words(scopes: &Value) -> Vec<&str> {
    match scopes {
        Value::String(text) => text.split(' ').filter(|word| !word.is_empty()).collect(),
        Value::Array(items) => items.iter().flat_map(words).collect(),
        _ => Vec::new(),
    }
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
            "scope": "openid mcp:tools", "scp": ["read", "write"], "name": "Ann Lee",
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
            (r#"{"scope": "mcp:tools", "scp": "write read"}"#, true),
            (r#"{"scope": ["admin", "mcp:tools openid"]}"#, true),
            (r#"{"scope": "openid admin"}"#, false),
            (r#"{"scope": "mcp"}"#, false),
            (r#"{"scope": " "}"#, false),
            (r#"{"name": "Ann"}"#, false),
            ("{}", false),
            ("", false),
        ] {
            let found = Condition::parse(condition).unwrap().matches(&claims);
            assert_eq!(found, expected, "{condition}");
        }
    }
}
