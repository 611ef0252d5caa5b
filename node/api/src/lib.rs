//! The two ports for programs: [`grpc`] for configuration and operation, [`http`] for health and
//! metrics.
#![forbid(unsafe_code)]

pub mod grpc;
pub mod host_header;
pub mod http;
mod preauth;
pub mod web_listener;
