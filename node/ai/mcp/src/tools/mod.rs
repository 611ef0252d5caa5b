//! The tools, resources and prompts, by what they read. `registry` joins their lists.

pub(crate) mod catalog;
pub(crate) mod proxy;
pub(crate) mod rag;
pub(crate) mod sql;
