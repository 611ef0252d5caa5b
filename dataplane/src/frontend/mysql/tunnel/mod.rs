//! Sessions with a server connection of their own, whose traffic no rule sees: readers of the
//! [`binlog`], and users with [`fast_forward`].

pub(super) mod binlog;
pub(super) mod fast_forward;
