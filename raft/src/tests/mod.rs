//! Tests of whole nodes and clusters. The tests need private items, and so are part of the crate.

pub(crate) mod cluster;
mod crash;
mod machine;
mod rejections;
pub(crate) mod sim;
mod storage;
mod wire;
