//! Finds the session state that stored code leaves, so that sessions can share connections.
//!
//! Triggers, policies, views, defaults and routines can leave state that a statement's text does not
//! show. **Only a reset clears a connection for another client.** Code is *plain* if it has none of a
//! short list of words (`plain` in the wire crate), and reaches only plain code. Any other code, and
//! code that no account may read, leaves a [`Residue`](crate::pool::Residue) on its connection.
//!
//! The rest serves the client that has run the code, which must keep its state. Reading code tells what
//! it *may* leave, never what it has left. So **a suspicion costs a question, and only the server's
//! answer pins**:
//!
//! 1. **Suspect.** The catalog gives each statement its `CodeEffects`: the kinds of state that its
//!    code may leave, with their names where the code has them. Such a statement runs on the writer,
//!    and its session counts as pinned until the answer, also if the connection is lost.
//! 2. **Ask.** After the transaction, the session asks the server for those suspects only (`check` in
//!    each protocol's frontend and backend). The same question ends a client's own pins.
//! 3. **Follow.** What is there is treated like the client's own: a setting follows the session, and a
//!    lock or temporary table pins it until that is gone. If nothing is there, the connection is shared.
//!
//! Dynamic SQL is judged by its literal parts. If other parts are not quoted, it may leave anything, and
//! the question is dear. Its session keeps the connection, and is asked only when it must give way
//! (`giving_way` in each frontend). State that no question can show pins without one, and is listed as
//! a [`LifelongPin`].
//!
//! Step 1 can be late. A statement has no verdict if the catalog is unread or too old
//! (`state`), lacks a routine that it calls, or is in doubt after DDL (`pgsql::ddl`,
//! `mysql::ddl`) of which any node has given [`Notice`]. It then runs on the writer at once; it waits
//! only as a read that would lose its replica or be refused as a write, or to drop MySQL code that its
//! session has just run. Step 2 must wait for the verdict, because the question needs names:
//! PostgreSQL lists no custom setting, and MySQL lists no session state to an ordinary account. Asking
//! for all kinds at once would miss a tenant's id, and the reset would take that id from its client.
//!
//! Until the verdict, the session's [`Hold`] therefore keeps the connection from other clients. If one
//! of them needs it and the verdict is late, the server is asked for all that needs no name, and the
//! connection is reset. The session then ends if the verdict shows that it may have lost state.
//! Code that DDL removes before the verdict counts as dynamic SQL, because no read can show it.
//! So a late verdict costs little, and a read that nobody waits for is put off (`budget`).
//!
//! ```text
//! session ─► Lookup ─► View (per worker) ─► Database (per node) ◄─ reader ─► mysql, pgsql
//!    │                  └─ Catalog::judge: a statement's suspects
//!    └─► Hold: connections that wait for a newer verdict
//! ```
//! Each database in use has a `reader`, a task that polls the writer. Its queries run on a connection of
//! its own, at which the readers of a server take turns (`quota`), or else on a client's (`errand`).

mod accounts;
mod budget;
mod catalog;
mod connections;
mod database;
mod dependents;
mod errand;
mod graph;
mod hold;
mod mysql;
mod notice;
mod object;
mod pgsql;
mod progress;
mod quota;
mod reach;
mod reader;
mod record;
mod requests;
mod sequences;
mod settings;
mod state;
mod survey;
#[cfg(test)]
mod tests;
mod verdicts;
mod view;
mod words;

use std::time::Duration;

use quorumsql_config::HostgroupId;

pub use accounts::ClientLogin;
pub use catalog::{Catalog, CatalogSource, MissingName};
pub use database::{Databases, Key};
pub use hold::Hold;
pub use mysql::ddl::{composes_ddl, only_defines};
pub use mysql::grants::Grants;
pub use notice::Notice;
pub use record::{Answered, Finding};
pub use requests::{MAX_WAIT, REPLICA_WAIT};
pub use sequences::SequenceUse;
pub use settings::Asked;
pub use survey::{CatalogSurvey, SurveyedCode};
pub use view::{Basis, CatalogWait, Catalogs, Lookup, ReadRisk, SchemaVersion, View};
pub use words::{may_add_code, may_remove_code, removes_code};

use crate::pins::PinRow;

/// The most bytes of the response to a catalog query.
const MAX_ANSWER: usize = 256 << 20;

/// A row of `stats_*_sharing`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharingRow {
    /// The hostgroup whose server was asked.
    pub hostgroup: HostgroupId,
    /// The database or, for MySQL, the schema.
    pub database: String,
    /// `shared`, `plans discarded`, `kept after DDL`, `kept after a call`, `kept after a write`, `kept`,
    /// `not verified`, `never read` or `outdated`.
    pub verdict: &'static str,
    /// The objects that cause the verdict, each with its reason.
    pub objects: Vec<String>,
    /// The routines that pin the sessions that call them.
    pub routines: Vec<String>,
    /// Those of `objects` and `routines` whose state no question to the server can show.
    pub lifelong: Vec<LifelongPin>,
    /// The accounts that read the catalog.
    pub account: String,
    /// The time since the server last responded.
    pub age: Option<Duration>,
    /// Why the catalog is not verified or not current, and how to fix that.
    pub problem: Option<String>,
}

impl SharingRow {
    /// Corrects the verdict `shared` if one of the routines pins sessions for life, as `pins` show.
    pub fn note_pins(&mut self, pins: &[PinRow]) {
        let is_cause = |pin: &PinRow| {
            let is_named = |code: &LifelongPin| {
                let label = pin.object.as_deref().and_then(|it| it.split_once(": "));
                label.is_some_and(|(label, _)| label == code.object)
            };
            pin.hostgroup == self.hostgroup
                && pin.sessions > 0
                && self.lifelong.iter().any(is_named)
        };
        if self.verdict == "shared" && pins.iter().any(is_cause) {
            self.verdict = "kept after a call";
        }
    }
}

/// Stored code that pins every session that runs it, until the session is reset or ends.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LifelongPin {
    /// The object's kind and name: "trigger audit on public.orders".
    pub object: String,
    /// What the object does: "calls function public.remember".
    pub reason: String,
    /// How to avoid the pin, without a full stop.
    pub remedy: &'static str,
}

/// A catalog in use whose reader fails, hangs or lacks a grant, so that connections are cleaned between clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadCatalog {
    /// The catalog.
    pub key: Key,
    /// Why there is no current verdict.
    pub cause: String,
}
