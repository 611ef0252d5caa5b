//! Where a statement goes.

pub(crate) mod hints;
pub(crate) mod route;
pub(crate) mod scan;
