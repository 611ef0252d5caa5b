//! All tools, resources and prompts. A module adds its lists here.

use serde_json::{Map, Value};

use super::parameter::input_schema;
use super::{Kind, Parameter, Prompt, Resource, TargetUse, Tool};

const TOOLS: &[&[Tool]] = &[crate::sql::TOOLS];
const RESOURCES: &[&[Resource]] = &[crate::sql::RESOURCES];
const PROMPTS: &[&[Prompt]] = &[];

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
