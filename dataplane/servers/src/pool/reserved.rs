//! Hostgroups without multiplexing: between statements a connection waits here for its session, and it ends with that session.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};

use quorumsql_config::HostgroupId;

use super::connection::ServerConnection;
use super::snapshot::Candidate;
use super::{ConnectionRequest, Dialect, Pool};

/// By session and hostgroup. A session is known by the address of its holder, which the weak pointer keeps from being used again.
pub(super) type Reserved<D> =
    HashMap<(*const Cell<u64>, HostgroupId), (Weak<Cell<u64>>, Box<ServerConnection<D>>)>;

impl<D: Dialect> Pool<D> {
    /// Keeps a clean connection for the session of `holder`. It counts as used.
    #[cold]
    pub(super) fn reserve(&self, holder: &Rc<Cell<u64>>, connection: Box<ServerConnection<D>>) {
        self.worker.row_cells(&connection.slot).used.add(1);
        let key = (Rc::as_ptr(holder), connection.slot.hostgroup());
        if let Some((_, older)) = self
            .reserved
            .borrow_mut()
            .insert(key, (Rc::downgrade(holder), connection))
        {
            self.worker.row_cells(&older.close()).used.sub(1);
        }
    }

    /// The session's own connection, if it still suits the request and one of the `open` servers. Else it is closed.
    #[cold]
    pub(super) fn take_reserved<'c>(
        &self,
        request: &ConnectionRequest<'_, D>,
        mut open: impl Iterator<Item = &'c Candidate>,
    ) -> Option<Box<ServerConnection<D>>> {
        let (_, mut own) = self
            .reserved
            .borrow_mut()
            .remove(&(Rc::as_ptr(request.holder), request.hostgroup))?;
        self.worker.row_cells(&own.slot).used.sub(1);
        let suits = open
            .any(|candidate| candidate.row.id == own.slot.id && own.is_made_for(&candidate.server));
        if suits && own.key == *request.key && own.is_alive() {
            return Some(own);
        }
        own.close();
        None
    }

    /// Whether a connection waits here for the session of `holder`.
    pub fn has_reserved(&self, holder: &Rc<Cell<u64>>) -> bool {
        self.reserved
            .borrow()
            .keys()
            .any(|(session, _)| *session == Rc::as_ptr(holder))
    }

    /// The server's id of the connection to `hostgroup` that waits here for the session of `holder`.
    pub fn reserved_id(
        &self,
        holder: &Rc<Cell<u64>>,
        hostgroup: impl FnOnce() -> HostgroupId,
    ) -> Option<u32> {
        let reserved = Some(self.reserved.borrow()).filter(|all| !all.is_empty())?;
        let (_, own) = reserved.get(&(Rc::as_ptr(holder), hostgroup()))?;
        D::id_on_server(&own.backend)
    }

    /// Closes those of one session.
    pub fn close_reserved_of(&self, holder: &Rc<Cell<u64>>) {
        for (_, (_, own)) in self
            .reserved
            .borrow_mut()
            .extract_if(|(session, _), _| *session == Rc::as_ptr(holder))
        {
            self.worker.row_cells(&own.close()).used.sub(1);
        }
    }

    /// Closes those whose session has ended, and those that are `unwanted`.
    pub(super) fn close_reserved(&self, unwanted: impl Fn(&ServerConnection<D>) -> bool) {
        for (_, (_, own)) in self
            .reserved
            .borrow_mut()
            .extract_if(|_, (session, own)| session.strong_count() == 0 || unwanted(own))
        {
            self.worker.row_cells(&own.close()).used.sub(1);
        }
    }
}
