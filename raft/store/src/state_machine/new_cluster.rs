//! Turns the state of one cluster into the first state of a new cluster, for a restore or recovery.
//! No log entry records this change; all other nodes receive the result as a snapshot.

use std::path::Path;

use quorumsql_proto::log as pb;

use super::accounting::Changes;
use super::apply::Context;
use super::{StorageError, connection, hash, member_rows, nodes};
use crate::integer::signed;
use crate::meta::Meta;

/// The new cluster and its only member.
pub struct ClusterSeed {
    /// The new cluster's UUID.
    pub cluster_id: String,
    /// The index at which the new log begins. It is also the member's id.
    pub index: u64,
    /// The first membership, in the encoding of consensus.
    pub membership: Vec<u8>,
    /// The member's name, address and key.
    pub node: pb::NodeAlloc,
    /// The former member whose overrides the new member inherits.
    pub predecessor: Option<u64>,
    /// The author, statement and time for `config_history`.
    pub entry: pb::LogEntry,
}

/// A domain that the new cluster opens only after it has probed the servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClosedDomain {
    /// `mysql` or `pgsql`.
    pub protocol: String,
    /// The writer hostgroup.
    pub hostgroup: u32,
    /// The former cluster's primary, as `host:port`.
    pub primary: String,
}

/// Rewrites a state file that no process has open. Configuration, history and failover roles stay.
/// Members and join tokens are deleted, and MCP tokens revoked. Returns the closed domains of
/// asynchronous replication.
pub fn rewrite(file: &Path, seed: ClusterSeed) -> Result<Vec<ClosedDomain>, StorageError> {
    let ClusterSeed {
        cluster_id,
        index,
        membership,
        node,
        predecessor,
        entry,
    } = seed;
    let mut connection = connection::open(file)?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    let transaction = connection.transaction()?;
    transaction.execute_batch("DELETE FROM cluster_nodes; DELETE FROM join_tokens")?;
    transaction.execute(
        "DELETE FROM node_overrides WHERE node_id IS NOT ?1",
        [predecessor.map(signed)],
    )?;
    transaction.execute("UPDATE node_overrides SET node_id = ?1", [signed(index)])?;

    let mut meta = Meta {
        cluster_id,
        membership,
        last_index: index,
        runtime_index: index,
        ..Meta::read(&transaction)?
    };
    let mut closed = Vec::new();
    if meta.schema_version >= crate::failover::LEVEL {
        closed = primaries(&transaction)?;
        // The writer may have changed since this state was saved. The new cluster reopens each
        // domain after probing its servers.
        transaction.execute(
            "UPDATE failover_state SET phase = 'closed' WHERE phase = 'open'",
            [],
        )?;
        if meta.schema_version >= crate::failover::PROMOTION_LEVEL {
            super::failover::promotion::unprotect_all(&transaction)?;
        }
        if meta.schema_version >= crate::failover::CUTOVER_LEVEL {
            super::failover::cutover::abandon_all(&transaction)?;
        }
        hash::rehash_failover(&transaction)?;
    }
    if meta.schema_version >= crate::mcp_tokens::LEVEL {
        // This state may lack revocations that the former cluster has made.
        transaction.execute("UPDATE mcp_tokens SET active = 0", [])?;
    }
    let term = meta.last_term;
    let mut context = Context {
        connection: &transaction,
        term,
        index,
        entry: &entry,
        meta: &mut meta,
        changes: Changes::default(),
    };
    context.new_revision(hash::runtime_summary(&transaction)?, String::new());
    context.describe_revision("new cluster");
    nodes::insert_node(&mut context, index, 1, &node, "voter")?;
    member_rows::sync_with_members(&mut context)?;
    context.finish()?;
    meta.write(&transaction)?;
    transaction.commit()?;
    Ok(closed)
}

fn primaries(connection: &rusqlite::Connection) -> rusqlite::Result<Vec<ClosedDomain>> {
    let sql = "SELECT protocol, writer_hostgroup, \
        iif(instr(hostname, ':'), '[' || hostname || ']', hostname) || ':' || port \
        FROM failover_roles JOIN failover_state USING (protocol, writer_hostgroup) \
        WHERE role = 'writer' AND kind = 'replication' ORDER BY 1, 2, 3";
    let domain = |row: &rusqlite::Row<'_>| {
        Ok(ClosedDomain {
            protocol: row.get(0)?,
            hostgroup: row.get(1)?,
            primary: row.get(2)?,
        })
    };
    connection.prepare(sql)?.query_map([], domain)?.collect()
}
