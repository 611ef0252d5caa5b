//! The node's part of `ctl setup` and `ctl doctor` (docs/configure/servers.md#add-servers-with-ctl-setup).
//!
//! The two commands, `doctor` and `setup`, call three layers. Each layer uses only those before it.
//!
//! ```text
//! facts    tables ─► Group ─► each member visits each server ─► Survey
//! checks   Survey ─► Layout, Findings
//! plan     Request, Survey, Layout ─► Document, scripts, endpoints
//! ```
//!
//! The caller commits the [`Plan`], and then awaits the [`Handover`] and runs the [`Trial`]. Only
//! `plan::monitor_account` changes a server.
#![forbid(unsafe_code)]

mod checker;
mod checks;
mod doctor;
mod facts;
mod plan;
mod setup;

pub use self::checker::Checker;
pub use self::plan::handover::Handover;
pub use self::plan::request::SetupError;
pub use self::plan::trial::Trial;
pub use self::setup::Plan;
