//! The server's answer: relays it, and applies it to the session.

pub(super) mod announce;
pub(super) mod check;
pub(super) mod counts;
pub(super) mod holds;
pub(super) mod ids;
pub(super) mod insert_id;
pub(super) mod pins;
pub(super) mod relay;
pub(super) mod set;
pub(super) mod settle;
pub(super) mod upload;
pub(super) mod warnings;
pub(super) mod writer_proof;
