//! Authentication dialogues of both sides, without I/O.
//!
//! Server side: [`Secrets`] are made once per stored password, then each login runs a [`ServerAuth`]. Client side, towards servers:
//! [`ClientAuth`]. Both have steps that take milliseconds, and say so before (`is_dear`): such a step is not taken where others wait.
//!
//! Nothing here knows whether a user exists: who does not has a stored password too
//! ([`StoredPassword::stand_in`](super::password::StoredPassword::stand_in)).

mod client;
mod server;

pub use client::{CleartextPolicy, ClientAuth, ClientAuthError, ClientStep};
pub use server::{MESSAGE_CAP, Method, Secrets, ServerAuth, ServerStep, password_failed};

#[cfg(test)]
mod tests;
