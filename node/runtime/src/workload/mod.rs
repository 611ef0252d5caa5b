//! Module WORKLOAD: its rows, what a LOAD refuses, and the task that steers admission.

mod check;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use self::check::{check, check_hostgroups};
pub(crate) use self::rows::parse;
