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
/// The most items of an array.
pub(crate) const MAX_ITEMS: usize = 1024;

/// One item of the column. A misspelt `claim` would let the model give the value, so unknown keys
/// are refused.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Declared {
    name: String,
    #[serde(rename = "type")]
    pub(super) kind: Type,
    /// The type of an array's items; strings by default.
    items: Option<Item>,
    #[serde(default)]
    description: String,
    /// With `false`, an omitted argument is bound as NULL.
    required: Option<bool>,
    /// The claim of the caller's token that is bound, in place of an argument.
    claim: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Type {
    String,
    Integer,
    Number,
    Boolean,
    Array,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Item {
    String,
    Integer,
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
        if parameter.items.is_some() && parameter.kind != Type::Array {
            return Err(format!("{name} has items, but is no array"));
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
    /// The type of an array's items, or else the parameter's own.
    pub(super) fn item(&self) -> Type {
        match (self.kind, self.items) {
            (Type::Array, Some(Item::Integer)) => Type::Integer,
            (Type::Array, _) => Type::String,
            (own, _) => own,
        }
    }

    /// The parameter as a model sees it; `None` if the server binds a claim.
    pub(super) fn visible(&self) -> Option<Parameter<&str>> {
        self.claim.is_none().then(|| Parameter {
            name: self.name.as_str(),
            alias: None,
            kind: match self.kind {
                Type::String => Kind::Literal(MAX_STRING_BYTES),
                Type::Integer => Kind::Integer(i64::MIN, i64::MAX),
                Type::Number => Kind::Number(f64::MIN, f64::MAX),
                Type::Boolean => Kind::Flag,
                Type::Array if self.item() == Type::Integer => {
                    Kind::List(&Kind::Integer(i64::MIN, i64::MAX), MAX_ITEMS)
                }
                Type::Array => Kind::List(&Kind::Literal(MAX_STRING_BYTES), MAX_ITEMS),
            },
            required: self.required.unwrap_or(true),
            about: self.description.as_str(),
        })
    }

    /// The value to bind. `arguments` have been checked against the visible parameters.
    pub(super) fn value(&self, arguments: &Arguments, claims: &Claims) -> Result<Value, ToolError> {
        let Some(claim) = &self.claim else {
            return Ok(arguments.value(&self.name).cloned().unwrap_or_default());
        };
        let of_claim = |value: &Value| self.item().of_claim(value);
        let value = match self.kind {
            Type::Array => {
                let items = claims.list(claim).filter(|items| items.len() <= MAX_ITEMS);
                items.and_then(|items| items.iter().map(of_claim).collect::<Option<Value>>())
            }
            _ => claims.get(claim).and_then(of_claim),
        };
        value.ok_or_else(|| {
            let mut kind = self.kind.in_words().to_owned();
            if self.kind == Type::Array {
                kind += &format!(
                    " of up to {MAX_ITEMS} items, each {}",
                    self.item().in_words()
                );
            } else if claims.get(claim).is_some_and(Value::is_array) {
                kind += "; a list needs a parameter of the type array";
            }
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
            (Self::String | Self::Array, _) => false,
        };
        fits.then(|| claim.clone())
    }

    fn in_words(self) -> &'static str {
        match self {
            Self::String => "a string that is not empty",
            Self::Integer => "an integer",
            Self::Number => "a number",
            Self::Boolean => "true or false",
            Self::Array => "a list",
        }
    }
}
