//! The tools on the proxy itself. They read the node's admin tables, with secrets masked.

pub(super) mod cache;
pub(super) mod config;
mod select;
pub(super) mod stats;
pub(super) mod targets;

use super::{Effect, Handler, Parameter, Resource, Scope, TargetUse, Tool};

pub(super) const RESOURCES: &[Resource] = &[
    json_resource("quorumsql://cluster/status", stats::SHOW_CLUSTER),
    json_resource("quorumsql://targets", targets::LIST_TARGETS),
];

const fn json_resource(uri: &'static str, tool: Tool) -> Resource {
    Resource {
        uri,
        mime_type: "application/json",
        tool,
    }
}

/// A tool that has no target and changes nothing.
const fn reader(
    scope: Scope,
    name: &'static str,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool {
        name,
        description,
        scope,
        target: TargetUse::None,
        effect: Effect::Reads,
        parameters,
        run,
    }
}
