//! The parts of a session. Each part owns the fields of one feature and serves both protocols.
//!
//! A *request* is what a client sends and one server connection answers: a MySQL command, or a
//! PostgreSQL Query or batch. The function `run` in `frontend/mysql/run.rs` and in
//! `frontend/pgsql/run.rs` takes each request through these steps:
//!
//! ```text
//! plan ─► delay ─► judge ─► cache ─► admit ─► acquire ─► send ─► relay ─► settle
//! ```
//!
//! | Part | Belongs to | Steps |
//! |---|---|---|
//! | [`SessionCore`] | the session | all; it owns the account, the catalog and the last write |
//! | [`mapping`] | the session | before the plan, between transactions |
//! | [`Route`] | the request | plan; judge, admit and acquire may change the hostgroup |
//! | [`Attempts`] | the request | plan, delay, acquire, send; relay after a failure |
//! | [`DeferredBegin`] | the transaction | plan, acquire |
//! | [`Cache`] | the request | plan, cache, send, relay, settle |
//! | [`Admission`] | the request | plan, admit, acquire; freed with the answer |
//! | [`TransactionSlot`] | the transaction | admit |
//! | [`ping`] | the request | acquire |
//! | [`pipelining`] | the request | plan, acquire, send, relay |
//! | [`ProofWait`] | the request | before the cache for a `strong` read, send for a write |
//! | [`CommitWatch`] | the request | relay |
//! | [`Loss`] | a lost connection | acquire, send, relay |
//! | [`Rejection`] | a read-only server's error | relay |
//! | [`Held`] | the held connection | plan |
//! | [`Mirror`] | the worker | plan or send, settle |
//! | [`Log`] | the session | all |
//! | [`inspect`] | process lists | none |
//!
//! # The order of waits
//!
//! | Step | The request waits for ([`Wait`]) | and meanwhile holds |
//! |---|---|---|
//! | delay, judge | its delay, and the catalog of stored code | nothing |
//! | before judge | its turn in a drain, or the end of a cutover | nothing |
//! | before cache, send | the proof of the writer | nothing, or on PostgreSQL a connection that it has just waited for |
//! | cache | the result of an equal statement | nothing |
//! | admit | the end of its database's pause | at most a cache fill, which only equal statements await |
//! | admit | a slot under the workload limits | the same |
//! | acquire | a connection of the pool | the same, and its slot for at most 250 ms |
//! | acquire | the answer of a silent writer to a ping | the same, its slot and its connection |
//! | relay | the answers to earlier reads in its pipeline, each for at most 30 ms | its slot |
//! | relay | the writer's position, if it has been sent early | its connection, for at most 200 ms |
//! | relay | the proof of the writer, if that has ended since the request was sent | its connection and its slot |
//!
//! No request waits while it holds something that a running session needs. A request that gets no
//! connection at once gives its slot back. If the limits are full when its connection comes, it
//! gives the connection back and returns to `admit`. A session with an open transaction or with
//! locks waits neither for the cache nor for a pause, a slot or the pool, because other sessions
//! may be waiting for it. A lone BEGIN opens nothing yet ([`DeferredBegin`]). The cache comes before
//! admission, so a hit needs no slot.
//!
//! # Adding a part
//!
//! 1. Write a type with private fields in a file here. Its methods take a [`Scope`], other
//!    parts and plain values, never a session or a socket. They return a decision, which the
//!    protocol turns into bytes. Where the protocols differ, the caller passes the difference in.
//! 2. If two parts must agree, let the method of one take the other, as [`Cache::look_up`]
//!    takes the time limit and [`Admission::enter`] the route.
//! 3. Give the `Request` or the session of each protocol a field of that type, and call it from
//!    the folders of the steps that it concerns. If the part can wait or answer, let it return that
//!    decision, and act on it in both `run`s.
//!
//! A part that is not configured must cost one branch and no allocation.

mod account;
mod admission;
mod affinity;
mod begin;
mod cache;
mod early;
mod failover;
mod inspect;
pub(crate) mod last_id;
mod log;
mod loss;
mod mapping;
mod mirror;
mod ping;
mod pipelining;
mod reader;
mod rejection;
mod rules;
mod scope;
mod session_core;
mod sharing;
mod wait;
mod writer_proof;

pub(crate) use account::{ServerAccount, SessionDialect, may_take_idle};
pub(crate) use admission::{Admission, TransactionSlot};
pub(crate) use affinity::{Activity, Held};
pub(crate) use begin::{DeferredBegin, is_plain_begin};
pub(crate) use cache::{Cache, CacheLookup};
pub(crate) use early::EARLY_DISCARD_LIMIT;
pub(crate) use failover::{
    CANCEL_LIMIT, CommitWatch, Commits, UNACKNOWLEDGED, doubt, must_leave, note_loss,
};
pub(crate) use inspect::describe_held;
pub(crate) use log::{Log, SESSION_ENDED};
pub(crate) use loss::{EndCause, Loss, LossOutcome, LostRequest, Stake};
pub(crate) use mapping::{CannotFollow, Followed};
pub(crate) use mirror::Mirror;
pub(crate) use ping::{is_silent_writer, note_answer};
pub(crate) use pipelining::{Checkout, Loan, OpenLoan, PIPELINE_DISCARD_LIMIT, count_pipelined};
pub(crate) use reader::Route;
pub(crate) use rejection::{Rejection, RejectionOutcome};
pub(crate) use rules::{Attempts, retry_after};
pub(crate) use scope::Scope;
pub(crate) use session_core::SessionCore;
pub(crate) use sharing::PinSource;
pub(crate) use wait::{IDLE_HOLD, Idle, Wait};
pub(crate) use writer_proof::{
    ProofWait, UNPROVEN, Unproven, confirm_writer, is_unproven, stand_aside,
};
