//! A client's state and the decisions about it, without sockets.
//!
//! [`mysql`] and [`pgsql`] have each protocol's variables, transaction, prepared statements and pins.
//! [`parts`] has the features that both protocols share.

mod default_hostgroup;
pub(crate) mod mysql;
pub(crate) mod parts;

pub(crate) use default_hostgroup::DefaultHostgroup;
