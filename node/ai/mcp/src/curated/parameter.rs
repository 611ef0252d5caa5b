//! The column `parameters` of `mcp_tools`, and the value that a call binds to each parameter.

use std::collections::HashSet;

use quorumsql_ai_tool::{Arguments, ErrorCode, Kind, Parameter, ToolError};
use serde::Deserialize;
use serde_json::Value;

use super::check_name;
use crate::oauth::claims::Claims;

const MAX_PARAMETERS: usize = 64;
/// The longest string that a model may give.
const MAX_STRING_BYTES: usize = 8 << 10;

/// One item of the column. A misspelt `claim` would let the model give the value, so unknown keys
/// are refused.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Declared {
    name: String,
    #[serde(rename = "type")]
    kind: Type,
    #[serde(default)]
    description: String,
    /// With `false`, an omitted argument is bound as NULL.
    required: Option<bool>,
    /// The claim of the caller's token that is bound, in place of an argument.
    claim: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
    String,
    Integer,
    Number,
    Boolean,
}

/// Parses the column: a JSON list, or nothing.
pub(super) fn parse(text: &str) -> Result<Vec<Declared>, String> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let parameters: Vec<Declared> =
        serde_json::from_str(text).map_err(|error| error.to_string())?;
    if parameters.len() > MAX_PARAMETERS {
        return Err(format!("there are more than {MAX_PARAMETERS}"));
    }
    let mut names = HashSet::new();
    for parameter in &parameters {
        let name = &parameter.name;
        check_name(name).map_err(|why| format!("the name {name:?} {why}"))?;
        if !names.insert(name) {
            return Err(format!("two have the name {name}"));
        }
        if parameter.claim.as_deref() == Some("") {
            return Err(format!("the claim of {name} is empty"));
        }
        if parameter.claim.is_some() && parameter.required == Some(false) {
            return Err(format!("{name} has a claim, which is always required"));
        }
    }
    Ok(parameters)
}

impl Declared {
    /// The parameter as a model sees it; `None` if the server binds a claim.
    pub(super) fn visible(&self) -> Option<Parameter<&str>> {
        self.claim.is_none().then(|| Parameter {
            name: self.name.as_str(),
            kind: match self.kind {
                Type::String => Kind::Text(MAX_STRING_BYTES),
                Type::Integer => Kind::Integer(i64::MIN, i64::MAX),
                Type::Number => Kind::Number(f64::MIN, f64::MAX),
                Type::Boolean => Kind::Flag,
            },
            required: self.required.unwrap_or(true),
            about: self.description.as_str(),
        })
    }

    /// The value to bind. `arguments` have been checked against the visible parameters.
    pub(super) fn value(&self, arguments: &Arguments, claims: &Claims) -> Result<Value, ToolError> {
        let Some(claim) = &self.claim else {
            return Ok(match self.kind {
                // PostgreSQL does not take `5.0` for an integer.
                Type::Integer => arguments.integer(&self.name).into(),
                _ => arguments.value(&self.name).cloned().unwrap_or_default(),
            });
        };
        let value = claims
            .get(claim)
            .and_then(|value| self.kind.of_claim(value));
        value.ok_or_else(|| {
            let kind = self.kind.in_words();
            let message = format!("this tool needs an OAuth token whose claim {claim} is {kind}");
            ToolError::new(ErrorCode::Forbidden, message)
        })
    }
}

impl Type {
    /// The claim as a value of this type. No two identities may become one value: MySQL would take
    /// the number 0 for equal to most strings, and the empty string often stands for "nobody".
    fn of_claim(self, claim: &Value) -> Option<Value> {
        let fits = match (self, claim) {
            (Self::String, Value::String(text)) => !text.is_empty(),
            // `sub` is a string even where it is a number. Only one spelling of each number counts.
            (Self::Integer, Value::String(text)) => {
                let number = text.parse::<i64>().ok();
                return number.filter(|it| it.to_string() == *text).map(Value::from);
            }
            (Self::Integer, _) => claim.is_i64(),
            (Self::Number, _) => claim.is_number(),
            (Self::Boolean, _) => claim.is_boolean(),
            (Self::String, _) => false,
        };
        fits.then(|| claim.clone())
    }

    fn in_words(self) -> &'static str {
        match self {
            Self::String => "a string that is not empty",
            Self::Integer => "an integer",
            Self::Number => "a number",
            Self::Boolean => "true or false",
        }
    }
}
