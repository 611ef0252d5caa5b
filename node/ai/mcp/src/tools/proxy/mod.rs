//! The tools on the proxy itself. They read the node's admin tables, with secrets masked.

pub(crate) mod cache;
pub(crate) mod config;
mod select;
pub(crate) mod stats;
pub(crate) mod targets;

use crate::tool::{Resource, Tool};

pub(crate) const RESOURCES: &[Resource] = &[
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
