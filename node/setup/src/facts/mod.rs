//! What the configuration says, and what the members see on the servers.

pub(crate) mod answer;
pub(crate) mod bypass;
pub(crate) mod databases;
pub(crate) mod group;
pub(crate) mod managers;
pub(crate) mod route;
pub(crate) mod state;
pub(crate) mod stored_code;
pub(crate) mod survey;
pub(crate) mod tables;
pub(crate) mod traffic;
pub(crate) mod visit;
