//! What the configuration says, and what the members see on the servers. Nothing here changes a
//! server, or decides what stops a command.
//!
//! `tables` gives the `group`s of servers. The `surveyor` sends the groups to each member. A member
//! makes a `visit` to each server, looks at its own `traffic`, and returns an `answer`. The answers
//! together are a `survey`. Only the asked node reads a `route` and the `stored_code`.

pub(crate) mod account;
pub(crate) mod advice;
pub(crate) mod answer;
pub(crate) mod bypass;
pub(crate) mod databases;
pub(crate) mod group;
pub(crate) mod lack;
pub(crate) mod managers;
pub(crate) mod own_accounts;
pub(crate) mod probe;
pub(crate) mod product;
pub(crate) mod route;
pub(crate) mod state;
pub(crate) mod stored_code;
pub(crate) mod survey;
pub(crate) mod surveyor;
pub(crate) mod tables;
pub(crate) mod traffic;
pub(crate) mod visit;
