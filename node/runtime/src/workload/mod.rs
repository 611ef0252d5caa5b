//! Parses and checks the module WORKLOAD.

mod check;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use self::check::{check, check_hostgroups};
pub(crate) use self::rows::parse;
