//! Tests of whole nodes and clusters. They need private items, so they are part of the crate.

pub(crate) mod cluster;
mod crash;
mod machine;
mod rejections;
pub(crate) mod sim;
mod storage;
mod wire;
