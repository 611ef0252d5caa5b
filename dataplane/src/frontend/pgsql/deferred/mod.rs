//! Commands that cost no round trip, because they travel with the client's next request: a plain
//! BEGIN, a SAVEPOINT and its RELEASE, and the proxy's own `DISCARD SEQUENCES`.
//!
//! A client's [`command`] gets its connection like any other request. The session then answers it,
//! and from then on the connection's status is the one that the server will have.
//!
//! | Hazard | Rule |
//! |---|---|
//! | A cancel request fails the BEGIN, and the statement behind it commits by itself. | The commands are a Parse, Bind and Execute without a Sync, so the server skips all that follows an error. The session then closes the connection. |
//! | That error costs a whole transaction where the client has a savepoint. | A cancel request waits a moment while a command is unanswered. |
//! | A command fails, and the client has been told otherwise. | Only commands that this server cannot refuse are deferred. |
//! | `now()` and the server's idle timeout miss a client's pause. | After a short [`pause`], the commands go alone. |
//! | The connection was dead, which the BEGIN would have found out. | Until the BEGIN is answered, the transaction can begin again on another connection, also with a plain read. Before a write to a silent server, the BEGIN goes alone. |

pub(crate) mod command;
pub(crate) mod pause;

use std::rc::Rc;

use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_wire::pgsql::frontend;

use self::command::Command;
use self::pause::Pause;
use super::connection::Connection;
use crate::session::parts::DeferredBegin;

pub(crate) const DISCARD: &str = "DISCARD SEQUENCES";
/// The most commands that wait together.
const MAX_UNSENT: usize = 16;
/// The most savepoints whose names are kept. Beyond that, the outermost is forgotten.
const MAX_SAVEPOINTS: usize = 16;

/// The deferred commands of one transaction.
#[derive(Default)]
pub(crate) struct DeferredCommands {
    unsent: Vec<Unsent>,
    /// The transaction's BEGIN, until the server has answered it.
    begin: Option<Box<DeferredBegin>>,
    /// The names of savepoints that certainly exist, as the client wrote them, innermost last.
    savepoints: Vec<Box<str>>,
    /// The wait for the client's next request.
    pause: Option<Rc<Pause>>,
}

enum Unsent {
    /// The text of a BEGIN is in [`DeferredCommands::begin`].
    Begin,
    /// A SAVEPOINT or a RELEASE.
    Savepoint(Box<str>),
    Discard,
}

impl DeferredCommands {
    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether the server has no transaction yet, although the connection's status says so.
    #[inline]
    pub(crate) fn has_unsent_begin(&self) -> bool {
        matches!(self.unsent.first(), Some(Unsent::Begin))
    }

    #[inline]
    pub(crate) fn has_unanswered_begin(&self) -> bool {
        self.begin.is_some()
    }

    /// Whether the transaction is no more than a BEGIN that the server has not answered.
    #[inline]
    pub(crate) fn may_begin_again(&self) -> bool {
        self.has_unanswered_begin() && self.savepoints.is_empty()
    }

    fn has_room(&self) -> bool {
        self.unsent.len() < MAX_UNSENT
    }

    fn is_innermost(&self, savepoint: &str) -> bool {
        (self.savepoints.last()).is_some_and(|last| **last == *savepoint)
    }

    /// Adds a client's command. `pause` begins the wait for the client's next request.
    pub(crate) fn add(&mut self, command: Command, pause: impl FnOnce() -> Rc<Pause>) {
        let unsent = match command {
            Command::Begin(begin) => {
                self.begin = Some(begin);
                Unsent::Begin
            }
            Command::Savepoint { sql, name } => {
                if self.savepoints.len() == MAX_SAVEPOINTS {
                    self.savepoints.remove(0);
                }
                self.savepoints.push(name);
                Unsent::Savepoint(sql)
            }
            Command::Release(sql) => {
                self.savepoints.pop();
                Unsent::Savepoint(sql)
            }
            Command::End(_) => return *self = Self::default(),
        };
        self.unsent.push(unsent);
        self.pause.get_or_insert_with(pause);
    }

    /// Adds the discard of sequences, for a request that is being sent.
    pub(crate) fn add_discard(&mut self) {
        self.unsent.push(Unsent::Discard);
    }

    /// Takes the BEGIN out: the server has answered it, or is lost.
    pub(crate) fn take_begin(&mut self) -> Option<Box<DeferredBegin>> {
        self.begin.take()
    }

    /// Notes that the server has ended some savepoints.
    pub(crate) fn forget_savepoints(&mut self) {
        self.savepoints.clear();
    }

    /// Sends the commands. The client's messages must follow, with nothing in between: a Sync of the
    /// proxy's own would let them run after a failed BEGIN.
    #[inline]
    pub(crate) fn send(&mut self, conn: &mut Connection) {
        if self.has_unsent() {
            self.send_unsent(conn);
        }
    }

    #[inline(never)]
    fn send_unsent(&mut self, conn: &mut Connection) {
        self.pause = None;
        for command in self.unsent.drain(..) {
            match command {
                Unsent::Begin => {
                    let begin = self.begin.as_ref().expect("the BEGIN is unanswered");
                    conn.send_command(begin.sql(), b"", OnSuccess::Begin);
                }
                // The client's own command would have closed the unnamed portal too.
                Unsent::Savepoint(sql) => conn.send_command(&sql, b"", OnSuccess::Nothing),
                Unsent::Discard => conn.send_command(DISCARD, b"__qsql_own", OnSuccess::Nothing),
            }
        }
    }

    /// Sends the commands with a Sync. The client's next request must wait for their answer.
    #[cold]
    pub(crate) fn send_alone(&mut self, conn: &mut Connection) {
        self.send(conn);
        conn.send_internal_command(OnSuccess::Nothing, frontend::sync);
    }

    /// Sends the commands alone if the client's pause has become too long.
    #[inline]
    pub(crate) fn send_if_overdue(&mut self, conn: &mut Connection) {
        if self.pause.as_deref().is_some_and(Pause::is_over) && conn.due.is_idle() {
            self.send_alone(conn);
        }
    }
}
