//! Retrieval: full-text and vector search over rows of MySQL and PostgreSQL.
//!
//! A *source* is a table that is indexed. Each row becomes a *document*, whose body is cut into
//! *chunks*. The leader's worker reads each source and appends the changes, as *batches*, to the
//! source's *feed*: a list of files whose hashes the Raft log commits. Every worker applies the
//! feed to a *store* of its own, a SQLite file, and searches that store.
//!
//! # The life of an indexed row
//!
//! 1. **Notice.** The leader's worker runs one task for each source (`ingest::task`). A watermark,
//!    a scan of all rows (`ingest::passes`) or the binary log (`binlog`) tells the task which keys
//!    may have changed.
//! 2. **Read.** `ingest::table` reads those rows through the data plane, in the workload class
//!    `rag_ingest`, and all from one database server (`machine`). `ingest::document` maps and
//!    chunks them. A row whose hash is in the index already goes no further.
//! 3. **Embed.** `ingest::vectors` asks [`embed`] for the texts that have no vector. If the model
//!    is down, the vectors follow in a later batch.
//! 4. **Ship.** Documents, vectors and the cursor after them are one [`batch`]. The node
//!    (`node/ai/src/feeds`) puts the batch's file on the disks of a majority, then proposes its
//!    number and hash. A new leader continues from the last cursor. `sink` writes committed chunks
//!    to a database table.
//! 5. **Apply.** Every worker applies the batches to its stores (`replica`, `store`). If the feed
//!    no longer has a batch that a store lacks, `copy` fetches the store of another member.
//! 6. **Search.** [`query`] waits until the store has the last batch that its node knows, or asks
//!    another member ([`peers`]). `search` ranks chunks by words and by vectors.
//! 7. **Check.** `check` reads the rows of the hits with the target's account. A hit whose row is
//!    gone or has changed gives way to the next best, and the leader reads that row again.
//!
//! # Access, upgrades and other users
//!
//! The leader also tries each source's account on new connections (`ingest::access`, which asks
//! `node/ai/src/access.rs`), because pooled connections keep working after an account is locked.
//! The verdict is a feed of its own, which every read of documents consults first.
//!
//! An index stores how its vectors were made ([`batch::Recipe`]) and the defaults that it was
//! created with, so an upgrade changes neither.
//!
//! [`nearest`] supplies the nearest keys when the data plane rewrites a statement with
//! `DISTANCE()`. [`control`] answers operators: the status, and manual runs on the leader.
//! [`Retrieval`] starts all of this.

pub mod batch;
mod binlog;
mod check;
pub mod config;
mod context;
pub mod control;
mod copy;
pub mod embed;
mod filter;
mod hash;
mod ingest;
mod machine;
pub mod nearest;
pub mod peers;
pub mod query;
mod replica;
mod search;
mod service;
mod sink;
mod store;
pub mod vector;
pub mod words;

pub use self::context::RagContext;
pub use self::service::Retrieval;
pub use self::store::cosine_distance;
