//! Session mode: connections of hostgroups or pools without multiplexing. Such a connection is
//! parked here between its session's statements. When the session ends, it is reset for the next.

use std::collections::HashMap;
use std::rc::{Rc, Weak};

use quorumsql_config::HostgroupId;
use quorumsql_io::driver;
use quorumsql_observe::stats::CloseReason;

use super::{PooledConnection, ServerConnection};
use crate::pool::closing::rules::{Decision, Facts, decide};
use crate::pool::limits::wait::Connection;
use crate::pool::snapshot::Candidate;
use crate::pool::{ConnectionRequest, Dialect, Holder, Pool};

/// Parked connections by session and hostgroup. A session is identified by the address of its
/// [`Holder`]; the weak pointer keeps that address from being reused.
pub(crate) type Reserved<D> = HashMap<(*const Holder, HostgroupId), (Weak<Holder>, Connection<D>)>;

impl<D: Dialect> Pool<D> {
    /// Parks a clean connection for the session of `holder`. The connection still counts as used.
    #[cold]
    pub(crate) fn reserve(&self, holder: &Rc<Holder>, connection: Connection<D>) {
        self.worker.row_cells(&connection.slot).used.add(1);
        let key = (Rc::as_ptr(holder), connection.slot.hostgroup());
        let parked = (Rc::downgrade(holder), connection);
        if let Some((_, older)) = self.reserved.borrow_mut().insert(key, parked) {
            self.unpark(older).close(CloseReason::Replaced);
        }
    }

    /// Takes the session's parked connection if it still matches the request and one of the `open`
    /// servers. Otherwise closes it.
    #[cold]
    pub(crate) fn take_reserved<'c>(
        &self,
        request: &ConnectionRequest<'_, D>,
        mut open: impl Iterator<Item = &'c Candidate>,
    ) -> Option<Connection<D>> {
        let key = (Rc::as_ptr(request.holder), request.hostgroup);
        let (_, own) = self.reserved.borrow_mut().remove(&key)?;
        let mut own = self.unpark(own);
        let candidate = open.find(|candidate| candidate.row.id == own.slot.id);
        let facts = Facts {
            is_lost: !own.is_alive(),
            is_server_offline: candidate.is_none(),
            is_reconfigured: own.key != *request.key
                || candidate.is_some_and(|candidate| !own.is_made_for(&candidate.server)),
            ..Facts::default()
        };
        self.apply_rules(own, &facts)
    }

    /// Whether the session of `holder` has a parked connection.
    pub fn has_reserved(&self, holder: &Rc<Holder>) -> bool {
        self.reserved
            .borrow()
            .keys()
            .any(|(session, _)| *session == Rc::as_ptr(holder))
    }

    /// The server's id for the session's parked connection to `hostgroup`.
    pub fn reserved_id(
        &self,
        holder: &Rc<Holder>,
        hostgroup: impl FnOnce() -> HostgroupId,
    ) -> Option<u32> {
        let reserved = Some(self.reserved.borrow()).filter(|all| !all.is_empty())?;
        let (_, own) = reserved.get(&(Rc::as_ptr(holder), hostgroup()))?;
        D::id_on_server(&own.backend)
    }

    /// Closes the parked connections of the session of `holder`.
    pub fn close_reserved_of(&self, holder: &Rc<Holder>) {
        for own in self.take_reserved_of(holder) {
            own.close(CloseReason::SessionState);
        }
    }

    /// Resets the parked connections of a session that has ended, and returns them to the pool. A
    /// connection counts as used during its reset, and is closed unless the reset succeeds.
    pub fn recycle_reserved_of(self: &Rc<Self>, holder: &Rc<Holder>) {
        for own in self.take_reserved_of(holder) {
            if own.is_withheld {
                own.close(CloseReason::StoredCode);
            } else if let Some(own) = self.review(own) {
                driver::spawn(PooledConnection::new(Rc::clone(self), Rc::default(), own).recycle());
            }
        }
    }

    fn take_reserved_of(&self, holder: &Rc<Holder>) -> Vec<Connection<D>> {
        let mut reserved = self.reserved.borrow_mut();
        let parked = reserved.extract_if(|(session, _), _| *session == Rc::as_ptr(holder));
        parked.map(|(_, (_, own))| self.unpark(own)).collect()
    }

    /// Applies the rules to the parked connections. A connection whose session has gone without a
    /// reset is unclean; `facts_of` gives the other facts.
    pub(crate) fn review_reserved(&self, facts_of: impl Fn(&ServerConnection<D>) -> Facts) {
        let mut reserved = self.reserved.borrow_mut();
        let closing = reserved.iter().filter_map(|(id, (session, own))| {
            let facts = Facts {
                unclean: (session.strong_count() == 0).then_some(CloseReason::SessionState),
                ..facts_of(own)
            };
            match decide(&facts) {
                Decision::Close(reason) => Some((*id, reason)),
                Decision::Keep | Decision::Renew => None,
            }
        });
        for (id, reason) in closing.collect::<Vec<_>>() {
            if let Some((_, own)) = reserved.remove(&id) {
                self.unpark(own).close(reason);
            }
        }
    }

    /// Stops counting a parked connection as used.
    fn unpark(&self, parked: Connection<D>) -> Connection<D> {
        self.worker.row_cells(&parked.slot).used.sub(1);
        parked
    }
}
