//! Marks the connections on which stored code may have left state. Only a reset removes the mark.
//!
//! A marked connection returns to the pool, and serves its owner as it is. It is reset before it
//! serves any other client, and when its owner has left.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use quorumsql_io::driver;

use crate::pool::{Dialect, Pool, PooledConnection};

/// A client's identity until it leaves or resets its session. Allocates at its first mark.
#[derive(Debug, Default)]
pub struct Owner(OnceCell<Arc<()>>);

/// A connection's mark: the client whose stored code has run there since the last reset.
#[derive(Debug, Default)]
pub struct Residue(Option<Weak<()>>);

impl Owner {
    /// Whether any connection may have this client's mark.
    #[inline]
    pub fn has_marks(&self) -> bool {
        (self.0.get()).is_some_and(|owner| Arc::weak_count(owner) > 0)
    }
}

impl Residue {
    /// The mark of `owner`.
    #[must_use]
    pub fn of(owner: &Owner) -> Self {
        Self(Some(Arc::downgrade(owner.0.get_or_init(Arc::default))))
    }

    /// Whether the connection is marked.
    #[inline]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the connection has the mark of `owner`.
    #[inline]
    pub fn is_of(&self, owner: &Owner) -> bool {
        (self.0.as_ref().zip(owner.0.get()))
            .is_some_and(|(mark, owner)| mark.as_ptr() == Arc::as_ptr(owner))
    }

    /// Whether the connection must be reset before it serves `client`.
    #[inline]
    pub fn is_foreign_to(&self, client: &Owner) -> bool {
        self.exists() && !self.is_of(client)
    }

    fn is_abandoned(&self) -> bool {
        (self.0.as_ref()).is_some_and(|mark| mark.strong_count() == 0)
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Swaps the connection for an idle one with the mark of `client`, which may still have state
    /// that the client needs. Otherwise avoids a connection that needs a reset.
    #[inline]
    pub fn prefer_own(&mut self, client: &Owner, login: &D::Login) {
        let is_marked = D::residue(self).is_some_and(Residue::exists);
        if is_marked || client.has_marks() {
            self.seek_own(client, login);
        }
    }

    #[inline(never)]
    fn seek_own(&mut self, client: &Owner, login: &D::Login) {
        let is_own = |backend: &D::Backend| D::residue(backend).is_some_and(|it| it.is_of(client));
        let is_marked = |backend: &D::Backend| D::residue(backend).is_some_and(Residue::exists);
        let has_own = is_own(self)
            || client.has_marks() && self.prefer(|other| is_own(other) && D::fits(other, login));
        if !has_own && is_marked(self) {
            self.prefer(|other| !is_marked(other) && D::fits(other, login));
        }
    }

    /// Resets the connection in the background, and then gives it to any client.
    pub fn reset_for_others(self) {
        driver::spawn(self.recycle());
    }
}

impl<D: Dialect> Pool<D> {
    /// Takes the idle connections with the mark of `owner`, who leaves or resets its session. The
    /// sweep finds those of other workers.
    pub fn take_marked_by(self: &Rc<Self>, owner: &Owner) -> Vec<PooledConnection<D>> {
        if !owner.has_marks() {
            return Vec::new();
        }
        self.take_marked(|mark| mark.is_of(owner))
    }

    /// Resets the idle connections whose owners are gone, so that their locks end.
    pub(crate) fn reset_abandoned(self: &Rc<Self>) {
        for connection in self.take_marked(Residue::is_abandoned) {
            connection.reset_for_others();
        }
    }

    fn take_marked(
        self: &Rc<Self>,
        is_meant: impl Fn(&Residue) -> bool,
    ) -> Vec<PooledConnection<D>> {
        let marked = self.take_all_idle(|idle| D::residue(&idle.backend).is_some_and(&is_meant));
        marked.into_iter().map(|idle| self.on_loan(idle)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_foreign_to_all_but_its_owner_and_outlives_it() {
        let mut owner = Owner::default();
        let other = Owner::default();
        assert!(!Residue::default().is_foreign_to(&owner) && !owner.has_marks());
        let mark = Residue::of(&owner);
        assert!(owner.has_marks() && !mark.is_abandoned());
        assert!(!mark.is_foreign_to(&owner) && mark.is_foreign_to(&other));
        owner = Owner::default();
        let _newer = Residue::of(&owner);
        assert!(mark.is_abandoned() && mark.is_foreign_to(&owner));
    }
}
