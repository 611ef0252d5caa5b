//! The back-off and the random generator that the product and its tests share. This crate has no
//! dependencies, so any crate may use it.
#![forbid(unsafe_code)]

pub mod backoff;
pub mod random;
