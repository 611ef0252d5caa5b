//! A tool's parameters. One description gives both the input schema and the check of arguments.

use serde_json::Value;

/// The values that a parameter takes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Kind {
    /// A string of at most this many bytes. An empty one counts as omitted, if it may be omitted.
    Text(usize),
    /// Like `Text`, but the empty string is a value, as it is in SQL.
    Literal(usize),
    /// A whole number within bounds, both included.
    Integer(i64, i64),
    /// A number within bounds, both included.
    Number(f64, f64),
    /// `true` or `false`.
    Flag,
    /// A string from this list.
    Choice(&'static [&'static str]),
    /// A string, a number, a boolean or null.
    Scalar,
    /// An object of at most this many bytes. The schema declares these members; a tool that
    /// allows no others checks them with [`Arguments::members`](crate::Arguments::members).
    Object(&'static [Parameter], usize),
    /// An object with any keys, of at most this many bytes. Hosts cannot declare such an object to
    /// a model, so the schema asks for its JSON text.
    Json(usize),
    /// A list of at most so many values of one kind.
    List(&'static Kind, usize),
    /// A value of either kind. Some hosts offer a model only the second.
    Either(&'static Kind, &'static Kind),
}

impl Kind {
    /// The name of a schema, a table or a column.
    pub const NAME: Self = Self::Text(256);
    /// An id or a count that has no bound of its own.
    pub const ID: Self = Self::Integer(0, i64::MAX);

    /// Whether `value` is of this kind.
    pub(crate) fn admits(&self, value: &Value) -> bool {
        match *self {
            Self::Text(max) | Self::Literal(max) => {
                value.as_str().is_some_and(|text| text.len() <= max)
            }
            Self::Integer(min, max) => integer(value).is_some_and(|n| (min..=max).contains(&n)),
            Self::Number(min, max) => value.as_f64().is_some_and(|n| (min..=max).contains(&n)),
            Self::Flag => value.is_boolean(),
            Self::Choice(words) => value.as_str().is_some_and(|word| words.contains(&word)),
            Self::Scalar => !value.is_array() && !value.is_object(),
            Self::Object(_, max) | Self::Json(max) => {
                value.is_object() && value.to_string().len() <= max
            }
            Self::List(item, max) => value
                .as_array()
                .is_some_and(|items| items.len() <= max && items.iter().all(|v| item.admits(v))),
            Self::Either(first, second) => first.admits(value) || second.admits(value),
        }
    }

    /// The kind in words, for an error message.
    pub(crate) fn expected(&self) -> String {
        match *self {
            Self::Text(max) | Self::Literal(max) => format!("a string of at most {max} bytes"),
            Self::Integer(i64::MIN, i64::MAX) => "an integer".into(),
            Self::Number(f64::MIN, f64::MAX) => "a number".into(),
            Self::Integer(min, i64::MAX) => format!("an integer of {min} or more"),
            Self::Integer(min, max) => format!("an integer from {min} to {max}"),
            Self::Number(min, max) => format!("a number from {min} to {max}"),
            Self::Flag => "true or false".into(),
            Self::Choice(words) => format!("one of {}", words.join(", ")),
            Self::Scalar => "a string, a number, a boolean or null".into(),
            Self::Object(_, max) => format!("an object of at most {max} bytes"),
            Self::Json(max) => format!("an object, or its JSON text, of at most {max} bytes"),
            Self::List(item, max) => {
                format!("a list of at most {max} values, each {}", item.expected())
            }
            Self::Either(first, second) => format!("{} or {}", first.expected(), second.expected()),
        }
    }
}

/// JSON Schema counts `5.0` as an integer, and some models write it so.
pub(crate) fn integer(value: &Value) -> Option<i64> {
    const EXACT: f64 = (1_u64 << 53) as f64;
    let whole = |number: &f64| number.fract() == 0.0 && number.abs() < EXACT;
    value
        .as_i64()
        .or_else(|| value.as_f64().filter(whole).map(|number| number as i64))
}

/// One parameter of a tool or a prompt. A curated tool's parameter borrows its texts from the
/// configuration.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Parameter<Text = &'static str> {
    /// The name in a call's arguments.
    pub name: Text,
    /// Another name that a call may use. The schema does not show it.
    pub alias: Option<Text>,
    /// The values that are accepted.
    pub kind: Kind,
    /// Whether every call must give this parameter.
    pub required: bool,
    /// A description for the model, such as the default value; may be empty.
    pub about: Text,
}

impl Parameter {
    /// A parameter that every call gives.
    pub const fn required(name: &'static str, kind: Kind) -> Self {
        Self {
            required: true,
            ..Self::optional(name, kind)
        }
    }

    /// A parameter that a call may leave out.
    pub const fn optional(name: &'static str, kind: Kind) -> Self {
        Self {
            name,
            alias: None,
            kind,
            required: false,
            about: "",
        }
    }

    /// Adds a second name.
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Adds a description.
    pub const fn about(mut self, about: &'static str) -> Self {
        self.about = about;
        self
    }
}
