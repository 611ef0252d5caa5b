//! All tools, resources and prompts. A module adds its lists here.

use serde_json::{Map, Value};

use super::parameter::input_schema;
use super::tools::{cache, config, stats, targets};
use super::{Kind, Parameter, Prompt, Resource, TargetUse, Tool};

const TOOLS: &[&[Tool]] = &[
    targets::TOOLS,
    crate::sql::TOOLS,
    crate::catalog::TOOLS,
    crate::rag::tools::TOOLS,
    stats::TOOLS,
    config::TOOLS,
    cache::TOOLS,
];
const RESOURCES: &[&[Resource]] = &[
    super::tools::RESOURCES,
    crate::sql::RESOURCES,
    crate::catalog::RESOURCES,
];
const PROMPTS: &[&[Prompt]] = &[crate::catalog::PROMPTS, stats::PROMPTS];

/// The parameter that every tool with a target has.
pub(super) const TARGET_ID: Parameter = Parameter::optional("target_id", Kind::NAME);

/// Every tool.
pub fn tools() -> impl Iterator<Item = &'static Tool> {
    TOOLS.iter().copied().flatten()
}

/// Every resource and template.
pub fn resources() -> impl Iterator<Item = &'static Resource> {
    RESOURCES.iter().copied().flatten()
}

/// Every prompt.
pub fn prompts() -> impl Iterator<Item = &'static Prompt> {
    PROMPTS.iter().copied().flatten()
}

/// The form in which names are compared, and listed at `/mcp`: desktop clients refuse dots.
pub fn plain_name(name: &str) -> String {
    name.replace('.', "_")
}

impl Resource {
    /// Whether its URI has variables.
    pub fn is_template(&self) -> bool {
        self.uri.contains('{')
    }

    /// The values of the variables, if `uri` is one of this resource's.
    pub(super) fn arguments(&self, uri: &str) -> Option<Map<String, Value>> {
        let (mut arguments, mut given) = (Map::new(), uri.split('/'));
        for segment in self.uri.split('/') {
            let given = given.next()?;
            match segment
                .strip_prefix('{')
                .and_then(|rest| rest.strip_suffix('}'))
            {
                Some(name) => drop(arguments.insert(name.into(), percent_decoded(given)?.into())),
                None if segment == given => {}
                None => return None,
            }
        }
        given.next().is_none().then_some(arguments)
    }
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

impl Tool {
    /// Its parameters, with `target_id` if it has a target.
    pub fn all_parameters(&self) -> Vec<Parameter> {
        let target = (self.target != TargetUse::None).then_some(TARGET_ID);
        target
            .into_iter()
            .chain(self.parameters.iter().copied())
            .collect()
    }

    /// Its JSON Schema.
    pub fn input_schema(&self) -> Map<String, Value> {
        input_schema(&self.all_parameters())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use serde_json::json;

    use super::*;
    use crate::mcp::Scope;

    #[test]
    fn names_are_distinct_and_fit_desktop_clients() {
        let mut names = HashSet::new();
        for tool in tools() {
            let name = plain_name(tool.name);
            let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
            assert!(name.len() <= 64 && name.bytes().all(is_plain), "{name}");
            assert!((1..=400).contains(&tool.description.len()), "{name}");
            assert!(names.insert(name), "{} twice", tool.name);
        }
        assert!(names.len() >= 30, "{names:?}");
    }

    #[test]
    fn the_tools_of_a_default_user_take_12000_bytes_at_most() {
        let listed: Vec<_> = tools()
            .filter(|tool| matches!(tool.scope, Scope::QueryMeta | Scope::QuerySql))
            .map(|tool| json!([tool.name, tool.description, tool.input_schema()]))
            .collect();
        let bytes = json!(listed).to_string().len();
        assert!(bytes <= 12_000, "{bytes}");
    }

    #[test]
    fn a_uri_gives_its_variables() {
        let resource = Resource {
            uri: "quorumsql://target/{target_id}/schema/{schema}",
            ..*resources().next().unwrap()
        };
        let arguments = |uri: &str| resource.arguments(&format!("quorumsql://target/{uri}"));
        assert_eq!(
            arguments("a/schema/b%2F%C3%A7").map(Value::Object),
            Some(json!({"target_id": "a", "schema": "b/ç"}))
        );
        for other in [
            "a/schema",
            "a/schema/b/c",
            "a/object/b",
            "a/schema/%f",
            "a/schema/%ff",
        ] {
            assert_eq!(arguments(other), None, "{other}");
        }
    }
}
