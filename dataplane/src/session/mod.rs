//! Session state and the decisions based on it, without sockets.
//!
//! [`parts`] has the features that both protocols share. [`mysql`] has a MySQL session's variables
//! and prepared statements.

mod default_hostgroup;
pub(crate) mod mysql;
pub(crate) mod parts;

pub(crate) use default_hostgroup::DefaultHostgroup;
