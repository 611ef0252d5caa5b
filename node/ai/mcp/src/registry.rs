//! The lists of all tools, resources and prompts. A new module of tools adds its lists here.

use crate::tool::{Prompt, Resource, Tool};
use crate::tools::proxy::{cache, config, stats, targets};
use crate::tools::{catalog, proxy, rag, sql};

const TOOLS: &[&[Tool]] = &[
    targets::TOOLS,
    sql::TOOLS,
    catalog::TOOLS,
    rag::TOOLS,
    stats::TOOLS,
    config::TOOLS,
    cache::TOOLS,
];
const RESOURCES: &[&[Resource]] = &[proxy::RESOURCES, sql::RESOURCES, catalog::RESOURCES];
const PROMPTS: &[&[Prompt]] = &[catalog::PROMPTS, stats::PROMPTS];

/// Every tool.
pub(crate) fn tools() -> impl Iterator<Item = &'static Tool> {
    TOOLS.iter().copied().flatten()
}

/// Every resource and template.
pub(crate) fn resources() -> impl Iterator<Item = &'static Resource> {
    RESOURCES.iter().copied().flatten()
}

/// Every prompt.
pub(crate) fn prompts() -> impl Iterator<Item = &'static Prompt> {
    PROMPTS.iter().copied().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use quorumsql_ai_tool::plain_name;
    use serde_json::{Value, json};

    use super::*;
    use crate::scope::Scope;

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
    fn the_token_of_a_path_has_the_scopes_of_tools_and_no_other() {
        let used: HashSet<_> = tools().map(|tool| tool.scope.name()).collect();
        assert_eq!(used, Scope::OF_TOOLS.map(Scope::name).into());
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
