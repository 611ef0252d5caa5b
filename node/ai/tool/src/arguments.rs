//! The arguments of a call, checked against the tool's parameters before the tool runs.

use serde_json::{Map, Value};

use crate::error::{ErrorCode, ToolError};
use crate::parameter::{Parameter, integer};
use crate::sizes::first_chars;
use crate::spelling::normalize_arguments;

/// How much of an unknown name an error message repeats.
const MAX_QUOTED_CHARS: usize = 64;

/// Arguments that fit their parameters. Each getter returns `None` for an omitted argument.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Arguments(Map<String, Value>);

impl Arguments {
    /// Checks `given` against `parameters`, after the module `spelling` has converted the values.
    pub fn check(
        parameters: &[Parameter<&str>],
        mut given: Map<String, Value>,
    ) -> Result<Self, ToolError> {
        normalize_arguments(parameters, &mut given)?;
        let is_known = |name: &str| parameters.iter().any(|parameter| parameter.name == name);
        if let Some(name) = given.keys().find(|name| !is_known(name)) {
            let name = first_chars(name, MAX_QUOTED_CHARS);
            let known: Vec<_> = parameters.iter().map(|parameter| parameter.name).collect();
            return Err(ToolError::new(
                ErrorCode::InvalidArgument,
                format!("there is no parameter {name}"),
            )
            .detail("pointer", format!("/{name}"))
            .detail("expected", known));
        }
        for Parameter {
            name,
            kind,
            required,
            ..
        } in parameters
        {
            match given.get(*name) {
                None if *required => {
                    return Err(ToolError::argument(
                        name,
                        format!("given: {}", kind.expected()),
                    ));
                }
                Some(value) if !kind.admits(value) => {
                    return Err(ToolError::argument(name, kind.expected()));
                }
                _ => {}
            }
        }
        Ok(Self(given))
    }

    /// The argument `name`, whatever its kind.
    pub fn value(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// The argument `name`, if its kind is `Text` or `Choice`.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.value(name)?.as_str()
    }

    /// Like [`Self::text`], but an omitted argument is an error.
    pub fn required_text(&self, name: &str) -> Result<&str, ToolError> {
        self.text(name)
            .ok_or_else(|| ToolError::argument(name, "given"))
    }

    /// The argument `name`, if its kind is `Integer`.
    pub fn integer(&self, name: &str) -> Option<i64> {
        integer(self.value(name)?)
    }

    /// The `Integer` argument `name` as a count; `None` if it is negative.
    pub fn count(&self, name: &str) -> Option<usize> {
        self.integer(name)?.try_into().ok()
    }

    /// The argument `name`, if its kind is `Number`.
    pub fn number(&self, name: &str) -> Option<f64> {
        self.value(name)?.as_f64()
    }

    /// The argument `name`, if its kind is `Flag`.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.value(name)?.as_bool()
    }

    /// The items of the `List` argument `name`; empty if it is omitted.
    pub fn list(&self, name: &str) -> &[Value] {
        self.value(name)
            .and_then(Value::as_array)
            .map_or(&[], Vec::as_slice)
    }

    /// The strings of the `List` argument `name`; empty if it is omitted.
    pub fn texts(&self, name: &str) -> Vec<&str> {
        self.list(name).iter().filter_map(Value::as_str).collect()
    }

    /// Checks the members of the `Object` argument `name` against `parameters`, and returns them.
    pub fn members(&self, name: &str, parameters: &[Parameter]) -> Result<Self, ToolError> {
        let given = self.value(name).and_then(Value::as_object);
        Self::check(parameters, given.cloned().unwrap_or_default()).map_err(|mut error| {
            error.message = format!("{name}: {}", error.message);
            let inner = error.details.get("pointer").and_then(Value::as_str);
            let pointer = format!("/{name}{}", inner.unwrap_or_default());
            error.detail("pointer", pointer)
        })
    }

    /// The arguments with these names, as far as the call has them.
    pub fn pick(&self, names: &[&str]) -> Map<String, Value> {
        let given = |name: &&str| Some(((*name).to_owned(), self.value(name)?.clone()));
        names.iter().filter_map(given).collect()
    }

    /// All arguments, by name.
    pub fn all(&self) -> &Map<String, Value> {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::parameter::Kind;

    const PARAMETERS: &[Parameter] = &[
        Parameter::required("sql", Kind::Text(8)),
        Parameter::optional("limit", Kind::Integer(1, 10)),
        Parameter::optional("params", Kind::List(&Kind::Scalar, 2)),
        Parameter::optional("filters", Kind::Object(FILTERS, 1000)),
    ];
    const FILTERS: &[Parameter] = &[
        Parameter::optional("after", Kind::NAME),
        Parameter::optional("metadata", Kind::Json(1000)),
    ];

    fn check(given: Value) -> Result<Arguments, String> {
        let given = given.as_object().unwrap().clone();
        Arguments::check(PARAMETERS, given).map_err(|error| error.message)
    }

    #[test]
    fn arguments_that_do_not_fit_are_named() {
        for (given, expected) in [
            (json!({}), "sql must be given: a string of at most 8 bytes"),
            (
                json!({"sql": "123456789"}),
                "sql must be a string of at most 8 bytes",
            ),
            (
                json!({"sql": "", "limit": 1.5}),
                "limit must be an integer from 1 to 10",
            ),
            (json!({"sql": "", "rows": 1}), "there is no parameter rows"),
            (
                json!({"sql": "", "params": [[]]}),
                "params must be a list of at most 2 values",
            ),
        ] {
            let error = check(given).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn an_integer_may_be_the_string_that_a_result_has_shown() {
        let check = |id: &str| {
            let given = Map::from_iter([("id".to_owned(), id.into())]);
            Arguments::check(&[Parameter::required("id", Kind::ID)], given)
                .ok()?
                .integer("id")
        };
        assert_eq!(check("9007199254740993"), Some((1 << 53) + 1));
        assert_eq!(check("-9007199254740993"), None);
    }

    #[test]
    fn null_is_left_out_and_a_whole_float_is_an_integer() {
        let arguments = check(json!({"sql": "x", "limit": 5.0, "params": null})).unwrap();
        assert_eq!(arguments.count("limit"), Some(5));
        assert_eq!(arguments.value("params"), None);
    }

    #[test]
    fn an_object_loses_its_nulls_and_may_come_as_text() {
        let filters = |given: Value| {
            let arguments = check(json!({"sql": "x", "filters": given}));
            arguments.map(|it| it.value("filters").cloned())
        };
        assert_eq!(filters(json!({"after": null, "metadata": null})), Ok(None));
        let expected = json!({"metadata": {"team": null}});
        for given in [
            json!({"after": null, "metadata": {"team": null}}),
            json!({"metadata": r#"{"team": null}"#}),
            json!(expected.to_string()),
        ] {
            assert_eq!(filters(given), Ok(Some(expected.clone())));
        }
        let deep = format!(r#"{{"a": {}{}}}"#, "[".repeat(32), "]".repeat(32));
        for text in ["[]", "team", &deep] {
            assert!(filters(text.into()).is_err(), "{text}");
        }
    }
}
