//! The changes that `ctl setup` makes, and its instructions for the operator.
//!
//! The `planner` turns a `request` into rows, with `adoption`, `empty`, `pools` and `split`.
//! `summary`, `endpoints`, `scripts` and `service` write the output. `monitor_account` runs before
//! the plan, and `handover` and `trial` run after its commit.

pub(crate) mod adoption;
pub(crate) mod empty;
pub(crate) mod endpoints;
pub(crate) mod handover;
pub(crate) mod monitor_account;
pub(crate) mod planner;
pub(crate) mod pools;
pub(crate) mod request;
pub(crate) mod scripts;
pub(crate) mod service;
pub(crate) mod split;
pub(crate) mod summary;
pub(crate) mod trial;
