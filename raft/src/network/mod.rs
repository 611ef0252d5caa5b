//! Nodes talk to each other over gRPC with mutual TLS on port 6035. This module has the calling
//! side, the certificates and the members' keys; [`crate::peer_port`] has the called side.

pub(crate) mod authority;
pub(crate) mod certificates;
pub(crate) mod client;
pub(crate) mod credentials;
pub(crate) mod introductions;
pub(crate) mod limited_stream;
pub(crate) mod locations;
pub(crate) mod login_secret;
pub(crate) mod patience;
pub(crate) mod pending_logins;
pub(crate) mod processes;
pub(crate) mod refusals;
pub(crate) mod request;
pub(crate) mod roster;
pub(crate) mod seeds;
mod snapshot_sender;
pub(crate) mod tls;
pub(crate) mod validity;

/// The size limit of a message on the peer port.
pub(crate) const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// The size limit of a statement with parameters. The client's node checks the limit, so that leader and followers
/// refuse alike.
pub const MAX_STATEMENT_BYTES: usize = 16 << 20;
/// The size limit of a message of the `Internal` service, which must fit a forwarded transaction.
pub(crate) const MAX_INTERNAL_BYTES: usize = quorumsql_store::command::MAX_CHANGE_BYTES + (2 << 20);
/// The size limit of a join request.
pub(crate) const MAX_JOIN_BYTES: usize = 16 << 10;
/// The size of one chunk of a snapshot.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
/// A snapshot transfer is abandoned when no chunk has arrived for this long.
pub(crate) const SNAPSHOT_STALL: std::time::Duration = std::time::Duration::from_secs(30);

/// The status for a call after openraft has ended. The caller may try another node.
pub(crate) fn stopped(e: impl std::fmt::Display) -> tonic::Status {
    tonic::Status::unavailable(format!("consensus stopped: {e}"))
}

/// Metadata of every call between members.
pub(crate) mod metadata {
    pub(crate) const CLUSTER: &str = "quorumsql-cluster";
    pub(crate) const FROM: &str = "quorumsql-from";
    pub(crate) const TO: &str = "quorumsql-to";
    /// The incarnation of the sender's data directory.
    pub(crate) const INCARNATION: &str = "quorumsql-incarnation";
    /// The random number of the sender's process.
    pub(crate) const PROCESS: &str = "quorumsql-process";
    /// The key that marks a refusal as "another process is this member".
    const SECOND_PROCESS: &str = "quorumsql-second-process";
    /// In a status report: the address of the sender's peer port.
    pub(crate) const LISTENS: &str = "quorumsql-listens";
    /// In the answer to a status report: the addresses at which the voters answer.
    pub(crate) const LOCATIONS: &str = "quorumsql-locations";
    /// The key that marks a refusal as "you are no longer a member". The value is the reason.
    const EXPELLED: &str = "quorumsql-expelled";
    /// The caller was removed from the cluster.
    pub(crate) const REMOVED: &str = "removed";
    /// The caller's id belongs to another data directory.
    pub(crate) const OTHER_INCARNATION: &str = "incarnation";

    /// Builds the refusal that tells a node to stop consensus.
    pub(crate) fn expelled(text: String, why: &'static str) -> tonic::Status {
        let mut status = tonic::Status::permission_denied(text);
        status
            .metadata_mut()
            .insert(EXPELLED, tonic::metadata::MetadataValue::from_static(why));
        status
    }

    /// Builds the refusal of a second process of node `id`.
    pub(crate) fn second_process(id: u64) -> tonic::Status {
        let mut status =
            tonic::Status::unavailable(format!("another process answers as node {id}"));
        status.metadata_mut().insert(SECOND_PROCESS, id.into());
        status
    }

    pub(crate) fn is_second_process(status: &tonic::Status) -> bool {
        status.metadata().contains_key(SECOND_PROCESS)
    }

    pub(crate) fn is_expelled(status: &tonic::Status) -> bool {
        status.code() == tonic::Code::PermissionDenied && status.metadata().contains_key(EXPELLED)
    }
}
