//! The MCP server.
//!
//! A request passes `http` (TLS, token, caps), then `rmcp` (the protocol of either era), which asks
//! `handler`. A tool's call goes on through `pipeline`: arguments, target, rules, admission, audit.

mod admission;
mod arguments;
mod audit;
mod call;
mod config;
mod error;
mod glob;
mod handler;
mod http;
mod instructions;
mod output;
mod parameter;
mod pipeline;
pub mod registry;
pub mod rules;
mod token;
mod tool;
mod tools;
mod user;

pub(crate) use self::{
    admission::Admission,
    audit::{Audit, cut},
    http::listener,
};
pub use arguments::Arguments;
pub use call::{Call, Limits};
pub use config::Config;
pub use error::{ErrorCode, ToolError};
pub use glob::glob;
pub use output::{OFFSET, Output, count_within};
pub use parameter::{Kind, Parameter};
pub use tool::{Effect, Handler, Prompt, Resource, Scope, TargetUse, Tool};
pub use user::User;
