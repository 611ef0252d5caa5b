//! Generates `docs/reference/mcp-tools.md` from the descriptions that clients get.

use quorumsql_ai_tool::{Kind, Parameter};

use crate::registry;
use crate::scope::Scope;
use crate::tool::Tool;

const INTRODUCTION: &str = "\
# MCP tools

The built-in tools of the [MCP server](docs/ai/mcp.md), under the scope that a user needs for them. \
The descriptions are those that the model reads. Required arguments are in **bold**. A caller with only one \
target may leave out `target_id`. The path `/mcp` lists a name with `_` in place of `.`; calls and rules \
accept both forms. An argument that several tools of a scope share is explained at its first use.
";

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for scope in Scope::OF_TOOLS {
        page += &format!("\n## {}\n", scope.name());
        let tools = registry::tools().filter(|tool| tool.scope == scope);
        let mut explained = Vec::new();
        page.extend(tools.map(|tool| section(tool, &mut explained)));
    }
    page += "\n## Resources\n\n";
    for resource in registry::resources() {
        let Tool {
            scope, description, ..
        } = resource.tool;
        page += &format!("- `{}` (`{}`): {description}\n", resource.uri, scope.name());
    }
    page += "\n## Prompts\n\n";
    for prompt in registry::prompts() {
        page += &format!(
            "- `{}` (`{}`): {}{}\n",
            prompt.name,
            prompt.scope.name(),
            prompt.description,
            sentence(prompt.parameters, &[])
        );
    }
    page
}

/// The section of a tool. `explained` collects the parameters that need no second explanation.
fn section(tool: &Tool, explained: &mut Vec<Parameter>) -> String {
    let parameters = tool.all_parameters();
    let arguments = sentence(&parameters, explained);
    explained.extend(parameters);
    format!(
        "\n### {}\n\n{}{arguments}\n",
        tool.name,
        escaped(tool.description)
    )
}

fn sentence(parameters: &[Parameter], explained: &[Parameter]) -> String {
    if parameters.is_empty() {
        return String::new();
    }
    let arguments = parameters.iter().map(|parameter| {
        if explained.contains(parameter) {
            name(parameter)
        } else {
            argument(parameter)
        }
    });
    format!(" Arguments: {}.", Vec::from_iter(arguments).join(", "))
}

fn name(parameter: &Parameter) -> String {
    let bold = if parameter.required { "**" } else { "" };
    format!("{bold}`{}`{bold}", parameter.name)
}

fn list(parameters: &[Parameter]) -> String {
    Vec::from_iter(parameters.iter().map(argument)).join(", ")
}

/// An argument's name, with its choices, members and description.
fn argument(parameter: &Parameter) -> String {
    let alias = parameter.alias.map(|alias| format!("or `{alias}`"));
    let values = match parameter.kind {
        Kind::Choice(words) => Some(format!("`{}`", words.join("|"))),
        Kind::Object(members, _) | Kind::List(&Kind::Object(members, _), _) => Some(list(members)),
        _ => None,
    };
    let about = Some(escaped(parameter.about.trim_end_matches('.')));
    let notes = [alias, values, about].into_iter().flatten();
    let notes: Vec<_> = notes.filter(|note| !note.is_empty()).collect();
    let name = name(parameter);
    if notes.is_empty() {
        return name;
    }
    format!("{name} ({})", notes.join("; "))
}

/// Keeps Markdown from reading a plain text as markup.
fn escaped(text: &str) -> String {
    text.replace('*', "\\*").replace('<', "\\<")
}

#[test]
fn the_page_of_tools_is_current() {
    quorumsql_harness::generated_page::assert_current("mcp-tools.md", &page());
}
