//! The protobuf packages of quorumsql. After a change of a .proto file, `./deploy/test proto`
//! generates their code again.
//!
//! - [`log`]: what a log entry is made of; stored, never sent to people.
//! - [`peer`]: what nodes say to each other on port 6035.
//! - [`admin`]: what operators and tools call on port 6034.
//! - [`ai`]: what a node and its child `ai-worker` say to each other.
#![forbid(unsafe_code)]

pub mod limits;
pub mod risks;
pub mod rows;
pub mod unavailable;

/// Package `quorumsql.log.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod log {
    include!("../generated/quorumsql.log.v1.inc");
}

/// Package `quorumsql.peer.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod peer {
    include!("../generated/quorumsql.peer.v1.inc");
}

/// Package `quorumsql.ai.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod ai {
    include!("../generated/quorumsql.ai.v1.inc");
}

/// Package `quorumsql.binlog.v1`: binary logs that a node reads for its worker.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod binlog {
    include!("../generated/quorumsql.binlog.v1.inc");
}

/// Package `quorumsql.admin.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod admin {
    include!("../generated/quorumsql.admin.v1.inc");

    /// The encoded descriptor set of this package, for gRPC reflection.
    pub const DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/admin_descriptor.bin");
}

/// Package `quorumsql.feed.v1`: what the AI workers of all nodes share.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod feed {
    include!("../generated/quorumsql.feed.v1.inc");
}
