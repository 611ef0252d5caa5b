//! The parts of a tool call that MCP and retrieval share: parameters, checked arguments and errors.
//!
//! A *tool* is a function that an MCP client calls with JSON arguments. The tool declares its
//! [`Parameter`]s, [`Arguments::check`] compares a call with them, and a failure is a
//! [`ToolError`]. This crate does no I/O.

mod arguments;
mod clock;
mod error;
mod json;
mod names;
mod parameter;
mod schema;
mod sizes;
mod spelling;

pub use self::arguments::Arguments;
pub use self::clock::{now_ms, now_us};
pub use self::error::{ErrorCode, Marker, ToolError};
pub use self::json::{is_large_integer, large_integer, parse_json_with, replace_numbers};
pub use self::names::{glob, plain_name};
pub use self::parameter::{Kind, Parameter};
pub use self::schema::input_schema;
pub use self::sizes::{JsonExtent, count_within, cut, first_chars};
