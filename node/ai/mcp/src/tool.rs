//! The descriptions of tools, resources and prompts. Each module under `tools` keeps constant lists
//! of them, and `registry` joins the lists. No text in a description comes from a database.

use futures::future::BoxFuture;
use quorumsql_ai_tool::{Arguments, Kind, Parameter, ToolError, input_schema};
use serde_json::{Map, Value};

use crate::call::Call;
use crate::output::Output;
use crate::scope::Scope;

/// The function that runs a call, written as `|call| Box::pin(function(call))`.
pub(crate) type Handler = for<'a> fn(&'a Call) -> BoxFuture<'a, Result<Output, ToolError>>;

/// How a tool uses a target. A tool with a target gets the parameter `target_id`, which a caller
/// with only one target may omit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TargetUse {
    /// The tool has no target.
    None,
    /// The tool uses the target's catalog, and needs no database server.
    Catalog,
    /// The tool connects to the target, which must be usable and have a free slot
    /// (`max_concurrency`).
    Connection,
}

/// The changes that a tool makes. No tool changes a database or the configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// The tool changes nothing.
    Reads,
    /// The tool sets a row of the catalog; repeating the call changes nothing more.
    Sets,
    /// Each call adds to the catalog or the audit.
    Adds,
    /// The tool removes a row of the catalog.
    Removes,
}

/// The description of a tool, and the function that runs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tool {
    /// The name with dots, as in `catalog.search`. Calls and rules may write `_` for a dot.
    pub name: &'static str,
    /// Tells a model when to use the tool and what it returns, in at most 400 characters.
    pub description: &'static str,
    /// The scope that a caller needs. The scope also decides the tool's group.
    pub scope: Scope,
    pub target: TargetUse,
    pub effect: Effect,
    /// The parameters, without `target_id`. Three names have an effect before the tool runs: rules
    /// match `sql` and `schema`, and `timeout_sec` lowers the time limit.
    pub parameters: &'static [Parameter],
    pub run: Handler,
}

/// A resource, or a template of resources. Reading a resource is a call of `tool`, with the same
/// rights, rules and audit; the content is the result's text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resource {
    /// The URI. Each `{name}` stands for one path segment and becomes the argument of that name.
    pub uri: &'static str,
    pub mime_type: &'static str,
    /// Supplies the resource's name, description, scope and handler. The tool need not be in any
    /// list of tools.
    pub tool: Tool,
}

/// A prompt: a fixed text that leads the client's model through the tools.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prompt {
    pub name: &'static str,
    pub description: &'static str,
    /// The scope that the prompt's tools need.
    pub scope: Scope,
    /// The parameters, all of kind `Text`.
    pub parameters: &'static [Parameter],
    /// Builds the text of the user's message.
    pub text: fn(&Arguments) -> String,
}

/// The parameter that every tool with a target has.
pub(crate) const TARGET_ID: Parameter = Parameter::optional("target_id", Kind::NAME);

impl Tool {
    /// Describes a tool that has no target and changes nothing.
    pub(crate) const fn reader(
        scope: Scope,
        name: &'static str,
        description: &'static str,
        parameters: &'static [Parameter],
        run: Handler,
    ) -> Self {
        Self {
            name,
            description,
            scope,
            target: TargetUse::None,
            effect: Effect::Reads,
            parameters,
            run,
        }
    }

    /// The tool's parameters, with `target_id` if the tool has a target.
    pub(crate) fn all_parameters(&self) -> Vec<Parameter> {
        let target = (self.target != TargetUse::None).then_some(TARGET_ID);
        target
            .into_iter()
            .chain(self.parameters.iter().copied())
            .collect()
    }

    /// The JSON Schema of the tool's arguments.
    pub(crate) fn input_schema(&self) -> Map<String, Value> {
        input_schema(&self.all_parameters())
    }
}

impl Resource {
    /// Whether the URI has variables.
    pub(crate) fn is_template(&self) -> bool {
        self.uri.contains('{')
    }

    /// The values of the URI's variables, if `uri` matches this resource.
    pub(crate) fn arguments(&self, uri: &str) -> Option<Map<String, Value>> {
        let mut arguments = Map::new();
        let mut given = uri.split('/');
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
