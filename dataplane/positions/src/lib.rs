//! Compares replication positions, for the data plane and the failover decisions alike. [`proof`]
//! decides whether a replica's position counts, and [`status`] reads a server's answers. This
//! crate does no I/O and reads no clock.
#![forbid(unsafe_code)]

mod position;
pub mod proof;
pub mod status;

pub use self::position::{Gtid, Position, parse_lsn};
