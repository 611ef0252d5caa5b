//! The data plane's configuration, as immutable data. This crate does no I/O and knows no worker.
//!
//! `node/runtime` parses the committed admin tables into these types, so invalid values never reach
//! the data plane. It publishes a new [`RuntimeState`] by swapping one pointer. Sessions, rules and
//! pools only read the state.
//!
//! A statement keeps the [`RuntimeConfig`] under which it was planned until it is answered, also
//! while it waits for a connection. An idle session keeps none. The [`Placement`] of servers is not
//! part of that snapshot: the pool reads the newest one for each attempt to get a connection.
#![forbid(unsafe_code)]

pub mod access;
mod accounts;
mod consistency;
mod hostgroups;
pub mod intern;
pub mod logs;
pub mod mapping;
pub mod origin;
mod pairs;
mod password;
mod placement;
mod pools;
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
pub use pairs::Pairs;
pub use password::{MAX_PASSWORD_BYTES, MalformedReference, Password, PasswordRef};
pub use placement::{
    CutoverHold, Demotion, HostgroupSet, Placement, Server, ServingSide, replace_groups,
};
pub use pools::{PoolSettings, Pools};
pub use quorumsql_types::{HostgroupId, Protocol, RuleId, ServerAddress, ServerStatus, TlsMode};
pub use runtime::{ProtocolConfig, RuntimeConfig, RuntimeState};
pub use user::{Isolation, UnsetSettings, User, UserOptions, UserSharing};
pub use variables::{
    CacheSettings, FALLBACK_VERSION, GuardMode, HintOrder, MAX_PACKET, MysqlProtocol,
    OptionVariables, Paused, Pipelining, StatsSettings, Variables, VersionSource,
};
