//! Creates a cluster, and lets nodes join, change role, transfer leadership and leave.
//!
//! ```text
//! init ─► cluster id, CA, node 1 ─► first entry (Bootstrap) ─► token
//! join ─► Join RPC ─► leader: callback, NodeAlloc (id = its index) ─► certificate ─► learner ─► own lag check ─► voter
//!                                                  join --replace: in one joint change that also ends the old node's vote
//! seeds ─► `formation` chooses between the two, and fetches the token
//! promote, demote, replace ─► NodeUpsert (decides) ─► the leader changes the voters
//! remove ─► NodeRemove (decides) ─► out of the membership ─► peers refuse it ─► it stops consensus and serves on
//! an absent satellite ─► NodeRemove, by the leader (`satellites`) ─► if it still runs, it drains and exits
//! ```
//!
//! Members recognise each other by key (`network::roster`). A node asks known members about a peer that is missing from
//! the node's tables (`strangers`).

mod address;
pub(crate) mod admit;
pub(crate) mod authorities;
mod callback;
mod change;
pub(crate) mod client_names;
pub(crate) mod clients;
mod expel;
pub(crate) mod formation;
pub(crate) mod init;
mod join;
mod rebuild;
mod remove;
pub(crate) mod roles;
pub(crate) mod rotation;
pub(crate) mod satellites;
mod seed;
mod strangers;
mod supervise;
mod token;
pub(crate) mod transfer;
pub(crate) mod upgrade;

pub use address::is_alone;
pub(crate) use admit::WAITING_JOINS;
pub(crate) use change::add_learner;
pub use clients::{ClientAuthority, add_certificate_names, certify_client_ports};
pub(crate) use expel::refuse_expelled;
pub use formation::{Formation, Newcomer, form};
pub use init::{InitReport, identity, init};
pub use join::{JoinReport, join};
pub use rebuild::{RebuildReport, rebuild};
pub use remove::exposure;
pub(crate) use remove::remove;
pub use seed::SeedRow;
pub(crate) use strangers::inquire;
pub(crate) use supervise::supervise;
pub(crate) use token::JoinToken;
