//! The wait for proof that a domain's writer has not been replaced.
//!
//! A replaced writer can still report success: it waits for no replica if a write changes nothing,
//! or if replication is asynchronous. So a request that may commit needs the proof when it is sent,
//! and again when its answer is relayed. A `strong` read needs it once, after it has arrived.
//! A commit needs it only if a statement of its transaction may have changed data.
//!
//! A proof is renewed only after the placement that closes a former writer has taken effect. So a
//! session checks the proof first, and then whether its server is still the writer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_io::TICK;
use quorumsql_io::ticker::micros;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use super::admission::Admission;
use super::cache::Cache;
use super::reader::Route;
use super::wait::Wait;
use crate::worker::WorkerContext;

/// Why the outcome of a statement is unknown if no proof has come.
pub(crate) const UNPROVEN: &str =
    "neither a leader nor the servers confirm that its server is still the primary";

/// What becomes of a request that has no proof.
pub(crate) enum Unproven<Refusal> {
    Wait(Wait),
    Refuse(Refusal),
}

/// A request's waits for the proof before it is sent. Together they last as long as a wait for a
/// primary.
#[derive(Debug, Default)]
pub(crate) struct ProofWait {
    /// The end of the waits, by [`micros`]; 0 before the first.
    deadline: u64,
}

impl ProofWait {
    /// Checks a `strong` read that was planned without proof. `None` if the read may go on.
    #[cold]
    pub(crate) fn check_read(
        &mut self,
        ctx: &WorkerContext,
        protocol: Protocol,
        route: &mut Route,
    ) -> Option<Unproven<ErrorMessage>> {
        let hostgroup = route.writer(ctx.config().side(protocol));
        let Some(writer) = unproven_writer(ctx, protocol, hostgroup) else {
            route.on_proof(micros());
            return None;
        };
        if let Some(text) = ctx.fenced(protocol, writer, false) {
            return Some(Unproven::Refuse(NodeError::Fenced.with(text)));
        }
        Some(self.wait_or(ctx, protocol, writer, || {
            NodeError::NoRoute.with(format!(
                "strong read refused: this node has no contact with the cluster, and cannot prove that the writer of hostgroup {} is still the primary; use another node",
                writer.0
            ))
        }))
    }

    /// Checks a write to `hostgroup`. `None` if the write may be sent; a refusal is a fence's.
    #[inline]
    pub(crate) fn check_write(
        &mut self,
        ctx: &WorkerContext,
        protocol: Protocol,
        hostgroup: HostgroupId,
        may_commit: impl FnOnce() -> bool,
    ) -> Option<Unproven<String>> {
        let writer = unproven_writer(ctx, protocol, hostgroup)?;
        (writer == hostgroup && may_commit()).then(|| {
            self.wait_or(ctx, protocol, writer, || {
                format!(
                    "writes to hostgroup {} are fenced on this node: neither a leader nor the servers confirm the primary; use another node, or without a quorum SET LOCAL OVERRIDE can name a writer",
                    writer.0
                )
            })
        })
    }

    #[cold]
    fn wait_or<Refusal>(
        &mut self,
        ctx: &WorkerContext,
        protocol: Protocol,
        writer: HostgroupId,
        refusal: impl FnOnce() -> Refusal,
    ) -> Unproven<Refusal> {
        let now = micros();
        if self.deadline == 0 {
            self.deadline = now + wait_limit(ctx, protocol).as_micros() as u64;
        }
        match self.deadline.checked_sub(now) {
            Some(left) => Unproven::Wait(Wait::Proof(writer, Duration::from_micros(left))),
            None => Unproven::Refuse(refusal()),
        }
    }
}

/// Frees what other sessions' reads may need while a write waits for its proof: the workload slot,
/// and the cache fill that equal statements await.
#[cold]
pub(crate) fn stand_aside<T>(admission: &mut Admission, cache: &mut Cache<T>) {
    admission.withdraw();
    cache.leave();
}

fn wait_limit(ctx: &WorkerContext, protocol: Protocol) -> Duration {
    ctx.config().variables(protocol).connect_timeout_server_max
}

/// The writer hostgroup of the domain of `hostgroup`, if that domain's proof has ended.
#[inline]
fn unproven_writer(
    ctx: &WorkerContext,
    protocol: Protocol,
    hostgroup: HostgroupId,
) -> Option<HostgroupId> {
    let proof = ctx.writer_proof(protocol, hostgroup)?;
    (!proof.holds(Duration::ZERO)).then_some(proof.writer)
}

/// Whether a write to the `writer` hostgroup would be refused, or wait for a server or a proof.
pub(super) fn bars_writes(ctx: &WorkerContext, protocol: Protocol, writer: HostgroupId) -> bool {
    let has_server = (ctx.candidates().of(protocol, writer).iter()).any(|server| server.is_open());
    !has_server
        || unproven_writer(ctx, protocol, writer).is_some()
        || ctx.fenced(protocol, writer, true).is_some()
}

/// Waits for the proof of the domain of `hostgroup`, and returns whether it came within `limit`.
pub(super) async fn await_proof(
    ctx: &WorkerContext,
    protocol: Protocol,
    hostgroup: HostgroupId,
    limit: Duration,
) -> bool {
    let proven = pin!(async {
        loop {
            let changed = ctx.rows.proofs_changed.notified();
            if unproven_writer(ctx, protocol, hostgroup).is_none() {
                return;
            }
            changed.await;
        }
    });
    // A timer treats zero as no limit.
    ctx.ticker().guard(limit.max(TICK), proven).await.is_ok()
}

/// Whether an answer of `server` that may confirm a commit must wait for [`confirm_writer`].
#[inline]
pub(crate) fn is_unproven<D: Dialect>(ctx: &WorkerContext, server: &PooledConnection<D>) -> bool {
    unproven_writer(ctx, D::PROTOCOL, server.hostgroup())
        .is_some_and(|writer| may_be_writer(ctx, server, writer))
}

/// A replica commits nothing, but the writer may also be among the readers. Under a fence, the
/// answer is not held back but refused.
#[cold]
fn may_be_writer<D: Dialect>(
    ctx: &WorkerContext,
    server: &PooledConnection<D>,
    writer: HostgroupId,
) -> bool {
    let candidates = ctx.candidates();
    let mut writers = candidates.of(D::PROTOCOL, writer).iter();
    let is_writer =
        server.hostgroup() == writer || writers.any(|it| it.row.address() == server.address());
    is_writer && ctx.fenced(D::PROTOCOL, writer, true).is_none()
}

/// Waits for the proof, and checks that it is for the writer that `server` is or follows. An error
/// says why the client must not get the server's answer.
pub(crate) async fn confirm_writer<D: Dialect>(
    ctx: &WorkerContext,
    server: &PooledConnection<D>,
) -> Result<(), &'static str> {
    let hostgroup = server.hostgroup();
    let writer = (ctx.writer_proof(D::PROTOCOL, hostgroup)).map_or(hostgroup, |it| it.writer);
    let mut rows = vec![Arc::clone(server.row())];
    if writer != hostgroup {
        let candidates = ctx.candidates();
        let writers = candidates.of(D::PROTOCOL, writer).iter();
        rows.extend(writers.map(|it| Arc::clone(&it.row)));
    }
    if !await_proof(ctx, D::PROTOCOL, hostgroup, wait_limit(ctx, D::PROTOCOL)).await {
        return Err(UNPROVEN);
    }
    if server.is_cut() || rows.iter().any(|row| row.is_demoted()) {
        return Err("its server was replaced before this node could confirm it as the primary");
    }
    Ok(())
}
