//! The JSON Schema of a tool's arguments, in forms that hosts keep when they convert it for a
//! model:
//!
//! - `type` is never a list, at which Copilot Studio cuts a schema.
//! - An object declares its properties. OpenAI's strict mode refuses an open object, and LangChain
//!   declares it to Gemini as a string.
//! - An optional union includes `null`, because strict mode makes every property required and adds
//!   `null` only to a plain type.
//! - LangChain keeps only the last alternative of a union, so that one can express every value.
//! - An optional member of an inner object has a `default`, or LangChain makes it required.
//!
//! Every byte costs a model tokens, so a schema leaves out the bounds; a call that exceeds a bound
//! gets an error that names it.

use serde_json::{Map, Value, json};

use crate::parameter::{Kind, Parameter};

/// The input schema of a tool with these parameters.
pub fn input_schema(parameters: &[Parameter<&str>]) -> Map<String, Value> {
    object(parameters, Level::Arguments)
}

/// The place of an object in a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Arguments,
    Inner,
}

fn object(parameters: &[Parameter<&str>], level: Level) -> Map<String, Value> {
    let properties = parameters.iter();
    let properties = properties.map(|it| (it.name.to_owned(), property(it, level)));
    let required = parameters.iter().filter(|it| it.required);
    let required: Vec<_> = required.map(|it| it.name).collect();
    let mut schema = Map::new();
    schema.insert("type".into(), "object".into());
    schema.insert("properties".into(), Value::Object(properties.collect()));
    if !required.is_empty() {
        schema.insert("required".into(), required.into());
    }
    if parameters.is_empty() {
        schema.insert("additionalProperties".into(), false.into());
    }
    schema
}

fn property(parameter: &Parameter<&str>, level: Level) -> Value {
    let mut forms = alternatives(&parameter.kind);
    let has_default = !parameter.required && level == Level::Inner;
    let is_optional_union = !parameter.required && forms.len() > 1;
    let null = json!({"type": "null"});
    if (has_default || is_optional_union) && !forms.contains(&null) {
        forms.push(null);
    }
    let mut schema = any_of(forms);
    if has_default {
        schema["default"] = Value::Null;
    }
    if !parameter.about.is_empty() {
        schema["description"] = parameter.about.into();
    }
    schema
}

/// The distinct schemas, each of one type, that the values of `kind` have.
fn alternatives(kind: &Kind) -> Vec<Value> {
    let plain = |names: &[&str]| names.iter().map(|name| json!({"type": name})).collect();
    match *kind {
        Kind::Text(_) | Kind::Literal(_) | Kind::Json(_) => plain(&["string"]),
        Kind::Integer(..) => plain(&["integer"]),
        Kind::Number(..) => plain(&["number"]),
        Kind::Flag => plain(&["boolean"]),
        Kind::Scalar => plain(&["number", "boolean", "string", "null"]),
        Kind::Choice(words) => vec![json!({"type": "string", "enum": words})],
        Kind::Object(members, _) => vec![object(members, Level::Inner).into()],
        Kind::List(item, _) => vec![json!({"type": "array", "items": any_of(alternatives(item))})],
        Kind::Either(first, second) => {
            let mut forms = [alternatives(first), alternatives(second)].concat();
            forms.dedup();
            forms
        }
    }
}

fn any_of(forms: Vec<Value>) -> Value {
    match <[Value; 1]>::try_from(forms) {
        Ok([only]) => only,
        Err(several) => json!({"anyOf": several}),
    }
}
