//! The failover rules, and the types that the runtime, the monitor and the failover crate share.
//! This crate does no I/O and reads no clock.
//!
//! `domain` holds the operator's configuration, `facts` and `vote` hold one node's observations,
//! and `roles` holds the cluster's decisions. [`decide`] assigns roles, and [`promotion`] promotes
//! replicas. [`cutover`] moves a domain to another PostgreSQL cluster. [`management`] decides
//! whether this cluster may change the servers at all, and [`leadership`] which node should do it.
//!
//! # Terms
//!
//! Tables, commands and messages between nodes fix most of these words.
//!
//! - **Domain**: the servers among which the writer role moves. A **pair** is a domain with a
//!   primary and its replicas, named after its two hostgroups. In a **managed** domain the cluster
//!   promotes replicas itself, and the **executor** is the leader's task that changes the servers.
//! - **Holder**: the Raft leader, which holds the failover locks and makes all decisions.
//! - **Facts**: the state that a server reports in a role check.
//! - **Vote**: one node's opinion on whether a server is up. A **ballot** has all votes on one
//!   server, a **survey** has the ballots of a domain, and the **verdict** is the result of a
//!   ballot.
//! - **Burst**: an extra probe of a server by all nodes at once.
//! - **Open** and **close**: give a server the writer role, and take the role away. The **opening
//!   budget** (`failover-openings_max`) limits the automatic failovers in a period.
//! - **Route lease**: the time for which a node may send writes without hearing from the leader.
//!   The **fence** is the wait until every node has dropped the old writer or lost its lease.
//! - **Latched**: barred from the writer role because the server's data may differ from the
//!   writer's. The mark stays set until the server replicates again or an operator lifts the mark.
//! - **Machine**: the actual server behind a host name.
//! - **Acker**: a synchronous replica that the Raft log lists. A replica **confirms** a commit to
//!   the writer, and the writer then **acknowledges** the commit to the client.
//! - **Revoke**: disconnect a replica from the old writer, so that the replica confirms no more
//!   commits.
//! - **Barrier**: a wait until a synchronous replica has confirmed all commits so far.
//! - **Lack**: a grant or setting that a server is missing.
#![forbid(unsafe_code)]

pub mod cutover;
pub mod decide;
pub mod discovery;
mod domain;
mod facts;
mod fault;
mod finding;
pub mod leadership;
pub mod management;
pub mod promotion;
mod published;
pub mod rejoin;
pub mod restored;
mod roles;
pub mod verdict;
mod vote;
mod words;

pub use quorumsql_positions::{
    Gtid, Position, mysql_status, parse_lsn, pgsql_status, proof, status,
};

pub use self::finding::Finding;
pub use self::published::Published;
pub use self::{domain::*, facts::*, fault::*, roles::*, vote::*};
