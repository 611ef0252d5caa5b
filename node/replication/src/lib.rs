//! The SQL that inspects and changes one database server, as the failover user. The code calls that
//! account the *executor*. `quorumsql_topology::promotion` decides what to do, and
//! `quorumsql_failover` when.
//!
//! | Part | Job |
//! |---|---|
//! | [`Server`] | The inspection and the operations, with the SQL of [`mysql`] and of [`pgsql`] |
//! | [`FencedSessions`] | The sessions in which the executor changes servers, which need the [`DomainLock`] |
//! | [`Sessions`] | The fenced sessions of promotions, with their deadlines |
//! | [`MarkedSession`] | Shows other clusters that this cluster manages a server |
//! | [`lacks`], [`grants()`] | The grants and settings that the executor needs |
#![forbid(unsafe_code)]

mod connection;
mod error;
mod failures;
mod fenced;
mod grants;
mod lack;
mod marks;
pub mod mysql;
pub mod pgsql;
mod refusal;
mod requirements;
mod secrets;
mod server;
mod sessions;
mod statements;

pub use self::connection::{Connection, Row};
pub use self::error::{ExecutorError, within};
pub use self::fenced::{Age, DomainLock, FencedSessions, Patience, Session};
pub use self::grants::{grants, pg_hba_grants, pg_hba_line, slot_grant};
pub use self::lack::advisory;
pub use self::marks::{MarkedSession, Search, claim_query};
pub use self::pgsql::requirements::weak_default;
pub use self::refusal::Refusal;
pub use self::requirements::{lacks, lacks_of_login, setting_lacks};
pub use self::secrets::Secrets;
pub use self::server::{Login, Logins, Monitor, Server, TIMEOUTS_IF_FAR};
pub use self::sessions::Sessions;
