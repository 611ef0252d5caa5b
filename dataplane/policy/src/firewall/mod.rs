//! The firewall: which digests each user may run in each schema.
//!
//! The whitelist is part of the configuration, and `pipeline/firewall.rs` is the step that consults it.
//! `unlisted` remembers the statements that it does not list, and `learn` turns this node's traffic
//! into new entries.

pub(crate) mod injection;
mod learn;
mod unlisted;

use quorumsql_config::whitelist::Mode;

pub use learn::learn;
pub use unlisted::UnlistedRow;
pub use unlisted::{Unlisted, merge};

/// What the firewall has found of a statement.
#[derive(Clone, Copy, Debug)]
pub struct Verdict<'a> {
    pub mode: Mode,
    /// Address, flag and digest of the whitelist entry that lists it, or would.
    pub(crate) client_address: &'a str,
    pub(crate) flag: u32,
    pub(crate) digest: u64,
    pub is_listed: bool,
    /// The fingerprint for which it is refused in either mode, listed or not.
    pub(crate) injection: Option<&'a str>,
    /// Its digest text.
    pub(crate) text: &'a [u8],
}

impl Verdict<'_> {
    pub fn blocks(&self) -> bool {
        self.injection.is_some() || self.mode == Mode::Protecting && !self.is_listed
    }
}
