//! What a thread of the data plane runs on: tasks, sockets, TLS, buffers and deadlines.
//!
//! ```text
//! Driver::block_on ─► task ─► Link::recv ─► Chunk ─► … ─► Link::send ─► the buffer goes back to the ChunkPool
//!                      └────► Timer::arm … Ticker::advance_to
//! ```
//! Nothing here knows a protocol, a session, a pool of connections or a configuration, and nothing above knows how sockets are driven:
//! only [`driver`] does. Everything belongs to one thread (`Rc`, `Cell`); an idle link changes threads as a [`DetachedLink`].
#![forbid(unsafe_code)]

mod chunk;
pub mod connect;
pub mod driver;
mod link;
mod listen;
pub mod random;
pub mod ticker;
mod tls;

pub use chunk::{Chunk, ChunkPool};
pub use driver::{DriverKind, NoIoUring};
pub use link::{Codec, DetachedLink, Endpoint, IdleCheck, Link, Sent, Unwatched};
pub use listen::{Acceptor, Backlog, Listener};
pub use ticker::{TICK, Ticker, Timer};
pub use tls::TlsRole;
