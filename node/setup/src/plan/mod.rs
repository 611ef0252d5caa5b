//! The changes that `ctl setup` makes.

pub(crate) mod adoption;
pub(crate) mod empty;
pub(crate) mod endpoints;
pub(crate) mod handover;
pub(crate) mod monitor_account;
pub(crate) mod planner;
pub(crate) mod request;
pub(crate) mod scripts;
pub(crate) mod service;
pub(crate) mod trial;
