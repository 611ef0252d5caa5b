//! Sessions with a server connection of their own, whose statements no rule sees.

pub(super) mod binlog;
pub(super) mod fast_forward;
