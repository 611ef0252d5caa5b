//! The server's answer: relays it to the client, and settles the request.

pub(crate) mod process_ids;
pub(crate) mod relay;
pub(crate) mod settle;
pub(crate) mod writer_proof;
