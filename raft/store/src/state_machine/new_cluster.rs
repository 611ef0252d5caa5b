//! Makes the state of one cluster the first state of another. This is no entry of any log: all other nodes get the result as a snapshot.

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
    /// Where its log begins, and the member's id.
    pub index: u64,
    /// The first membership, in the encoding of consensus.
    pub membership: Vec<u8>,
    /// The member's name, address and key.
    pub node: pb::NodeAlloc,
    /// The former member whose overrides it keeps.
    pub predecessor: Option<u64>,
    /// Who did what and when, for `config_history`.
    pub entry: pb::LogEntry,
}

/// Rewrites a file that nobody has open. Configuration, history and failover's roles stay; members and tokens go.
pub fn rewrite(file: &Path, seed: ClusterSeed) -> Result<(), StorageError> {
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
    if meta.schema_version >= crate::failover::LEVEL {
        // The writer may have changed since. The new cluster opens a domain when it has looked.
        transaction.execute(
            "UPDATE failover_state SET phase = 'closed' WHERE phase = 'open'",
            [],
        )?;
        hash::renew_failover(&transaction)?;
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
    member_rows::follow(&mut context)?;
    context.finish()?;
    meta.write(&transaction)?;
    Ok(transaction.commit()?)
}
