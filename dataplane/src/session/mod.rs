//! Session state and the decisions based on it, without sockets.
//!
//! [`parts`] has the features that both protocols share.

mod default_hostgroup;
pub(crate) mod parts;

pub(crate) use default_hostgroup::DefaultHostgroup;
