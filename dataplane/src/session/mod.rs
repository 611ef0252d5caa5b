//! One client's logical state: variables, transaction, prepared statements, pins. No sockets here.

mod default_hostgroup;
pub(crate) mod mysql;

pub(crate) use default_hostgroup::DefaultHostgroup;
