//! The data plane's configuration, as immutable data. No I/O, no worker.
//!
//! `node/runtime` parses committed rows into these types, so an invalid value never gets this far.
//! Sessions, rules and pools only read them. A [`RuntimeState`] is swapped whole. A statement sees
//! one [`RuntimeConfig`] from its first byte to its end, while the pool reads the newest
//! [`Placement`] whenever it chooses a server.
#![forbid(unsafe_code)]

pub mod access;
mod accounts;
mod consistency;
mod hostgroups;
pub mod intern;
pub mod logs;
pub mod mapping;
pub mod origin;
mod placement;
pub mod rules;
mod runtime;
pub mod tls;
mod user;
mod variables;
pub mod whitelist;
pub mod workload;

pub use access::Access;
pub use accounts::{ANY_NAME, Accounts, AuthMethod, Database, LoginSettings, ProbeAccount};
pub use consistency::ReadConsistency;
pub use hostgroups::{
    Balance, ConnectionSetup, HostgroupAttributes, Hostgroups, ReplicationPair, ServerChoice,
    ZoneMember,
};
pub use placement::{Demotion, Placement, Server};
pub use quorumsql_types::{HostgroupId, Protocol, RuleId, ServerAddress, ServerStatus, TlsMode};
pub use runtime::{ProtocolConfig, RuntimeConfig, RuntimeState};
pub use user::{Isolation, User, UserOptions, UserSharing};
pub use variables::{
    CacheSettings, FALLBACK_VERSION, GuardMode, HintOrder, MAX_PACKET, MysqlProtocol,
    OptionVariables, Paused, StatsSettings, Variables, VersionSource,
};
