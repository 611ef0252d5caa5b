//! Finds out whether a change of the primary would work, before one is needed. Nothing here changes
//! a server, so nothing needs the domain's lock.
//!
//! ```text
//! contact: profiles ─► trial: users' logins ─► Fitness ─► evidence ─► the executor's inspections
//! ```
//! The verifier ([`verify`]) gathers the [`Evidence`] on which a rehearsal's `ready` rests: trial
//! logins, and each server's access rules, settings, version and libraries. A cutover shares the
//! checks of [`parity`].
#![forbid(unsafe_code)]

mod attempt;
mod contact;
mod databases;
mod evidence;
pub mod login;
mod mysql;
pub mod parity;
mod pgsql;
mod profile;
mod trial;
mod users;
mod verifier;

pub use self::evidence::{Evidence, REFRESH_TIME};
pub use self::users::Users;
pub use self::verifier::{Input, verify};
