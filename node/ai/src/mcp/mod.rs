//! The MCP server.

mod arguments;
mod call;
mod config;
mod error;
mod glob;
mod output;
mod parameter;
pub mod registry;
pub mod rules;
mod tool;
mod user;

pub use arguments::Arguments;
pub use call::{Call, Limits};
pub use config::Config;
pub use error::{ErrorCode, ToolError};
pub use glob::glob;
pub use output::Output;
pub use parameter::{Kind, Parameter};
pub use tool::{Effect, Handler, Prompt, Resource, Scope, TargetUse, Tool};
pub use user::User;
