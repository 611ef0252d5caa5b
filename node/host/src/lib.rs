//! The node's interface to its machine: the bootstrap file, the process and its stages, logs, the
//! allocator and external programs. This crate depends on neither consensus nor the data plane.
#![forbid(unsafe_code)]

pub mod admin_password;
pub mod allocator;
pub mod channel;
pub mod config;
pub mod ctl_socket;
pub mod dumps;
pub mod escape;
pub mod lifecycle;
pub mod own_file;
pub mod process;
pub mod programs;
pub mod renewal;
pub mod secrets;
pub mod systemd;
pub mod telemetry;
pub mod tls;
pub mod toml_file;
pub mod user_file;
