//! How tools, resources and prompts are described. Each module keeps constant lists of its own,
//! and `registry` joins them. No text here ever comes from a database.

use futures::future::BoxFuture;
use quorumsql_ai_tool::{Arguments, Kind, Parameter, ToolError, input_schema};
use serde_json::{Map, Value};

use crate::call::Call;
use crate::output::Output;
use crate::scope::Scope;

/// What runs a call: `|call| Box::pin(function(call))`.
pub(crate) type Handler = for<'a> fn(&'a Call) -> BoxFuture<'a, Result<Output, ToolError>>;

/// What a tool has to do with targets. All but `None` get the parameter `target_id`, which a
/// caller with one target may leave out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TargetUse {
    /// Nothing.
    None,
    /// It reads or writes what is stored about a target, and needs no server.
    Catalog,
    /// It connects to the target, which must be effective and have room (`max_concurrency`).
    Connection,
}

/// What a tool changes. No tool changes a database or the configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Nothing.
    Reads,
    /// It sets a row of the catalogue; a second equal call changes nothing more.
    Sets,
    /// It adds to the catalogue or the audit with each call.
    Adds,
    /// It removes a row of the catalog.
    Removes,
}

/// A tool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tool {
    /// The name with dots, as in `catalog.search`. Calls and rules may write `_` for a dot.
    pub name: &'static str,
    /// When to use it and what it returns, in at most 400 characters.
    pub description: &'static str,
    /// The right that it takes, which also gives its group.
    pub scope: Scope,
    /// Whether it has a target.
    pub target: TargetUse,
    /// What it changes.
    pub effect: Effect,
    /// Its parameters, without `target_id`. These names have a meaning before the tool runs:
    /// rules match `sql` and `schema`, and `timeout_sec` lowers the time limit.
    pub parameters: &'static [Parameter],
    /// What runs it.
    pub run: Handler,
}

/// A resource, or a template of resources. Reading one is a call of `tool`, with the same rights,
/// rules and audit; the content is the result's text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resource {
    /// The URI. Each `{name}` stands for one path segment and becomes the argument of that name.
    pub uri: &'static str,
    /// The type of the content.
    pub mime_type: &'static str,
    /// Its name, description, rights and handler. It need not be in any list of tools.
    pub tool: Tool,
}

/// A prompt: a fixed text that leads the client's model through the tools.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prompt {
    /// Its name.
    pub name: &'static str,
    /// What it is for.
    pub description: &'static str,
    /// The right that its tools take.
    pub scope: Scope,
    /// Its parameters, all of them `Text`.
    pub parameters: &'static [Parameter],
    /// Makes the user's message.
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

    /// Its parameters, with `target_id` if it has a target.
    pub(crate) fn all_parameters(&self) -> Vec<Parameter> {
        let target = (self.target != TargetUse::None).then_some(TARGET_ID);
        target
            .into_iter()
            .chain(self.parameters.iter().copied())
            .collect()
    }

    /// Its JSON Schema.
    pub(crate) fn input_schema(&self) -> Map<String, Value> {
        input_schema(&self.all_parameters())
    }
}

impl Resource {
    /// Whether its URI has variables.
    pub(crate) fn is_template(&self) -> bool {
        self.uri.contains('{')
    }

    /// The values of the variables, if `uri` is one of this resource's.
    pub(crate) fn arguments(&self, uri: &str) -> Option<Map<String, Value>> {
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
