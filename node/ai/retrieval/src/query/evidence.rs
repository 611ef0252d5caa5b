//! What the database has shown of the documents that one request has found.
//!
//! A request is answered in rounds. Each round drafts a result from the documents that are not
//! known to be outdated, and then has their rows read. The first draft whose documents are all
//! confirmed is the answer. The last round drafts from confirmed documents only.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Value, json};

use super::request::Request;
use crate::batch::Hash;
use crate::check::{Checked, Fingerprints};
use crate::store::{self, Snapshots};

/// The further hits that each round has checked along with its own. Most searches need only the
/// first round; after a reload of the table, the next best hits are outdated too.
const SPARE_HITS: [usize; 4] = [0, 40, 400, 400];

const REST_OF_OUTDATED: &str =
    "many indexed rows are outdated and are being read again; for the rest, repeat the call";

/// Indexed documents, by the position of their source in the request.
pub(super) type Documents = BTreeMap<usize, Fingerprints>;

/// The findings of one request's checks. Sources are named by their positions in the request.
#[derive(Clone, Default)]
pub(super) struct Evidence {
    /// The fingerprint of each row that was read; `None` if the account does not see the row.
    rows: HashMap<(usize, String), Option<Hash>>,
    /// The keys of the documents that differ from their rows.
    outdated: BTreeMap<usize, BTreeSet<String>>,
    denied: BTreeSet<usize>,
    unchecked: BTreeSet<usize>,
    /// Whether a document was left out although its row exists.
    has_changed_rows: bool,
    /// The number of rounds whose hits were checked.
    pub(super) rounds: usize,
}

impl Evidence {
    /// Notes the check of the `indexed` documents of a source.
    pub(super) fn add(&mut self, source: usize, indexed: Fingerprints, checked: Checked) {
        let mut present = match checked {
            Checked::Rows(present) => present,
            Checked::Denied => {
                self.denied.insert(source);
                return;
            }
            Checked::Unchecked => {
                self.unchecked.insert(source);
                return;
            }
        };
        for (key, fingerprint) in indexed {
            let row = present.remove(&key);
            if row.as_ref() != Some(&fingerprint) {
                self.has_changed_rows |= row.is_some();
                self.outdated.entry(source).or_default().insert(key.clone());
            }
            self.rows.insert((source, key), row);
        }
    }

    /// Whether a document may be served. The fingerprint is compared, because the store may have
    /// applied a batch since the row was read.
    pub(super) fn confirms(&self, source: usize, key: &str, fingerprint: &Hash) -> bool {
        let row = self.rows.get(&(source, key.to_owned()));
        let is_unchanged = row.is_some_and(|row| row.as_ref() == Some(fingerprint));
        !self.is_denied(source) && (is_unchanged || self.unchecked.contains(&source))
    }

    pub(super) fn confirms_all(&self, documents: &Documents) -> bool {
        documents.iter().all(|(source, of_source)| {
            let mut all = of_source.iter();
            all.all(|(key, fingerprint)| self.confirms(*source, key, fingerprint))
        })
    }

    pub(super) fn is_denied(&self, source: usize) -> bool {
        self.denied.contains(&source)
    }

    pub(super) fn is_outdated(&self, source: usize, key: &str) -> bool {
        let keys = self.outdated.get(&source);
        keys.is_some_and(|keys| keys.contains(key))
    }

    pub(super) fn outdated(&self, source: usize) -> Vec<String> {
        let keys = self.outdated.get(&source).into_iter().flatten();
        keys.cloned().collect()
    }

    /// The further hits to check in the next round; `None` if no check follows that round, so that
    /// it must serve only confirmed hits.
    pub(super) fn spare_hits(&self) -> Option<usize> {
        SPARE_HITS.get(self.rounds).copied()
    }

    /// Says in `result` what it lacks, and what is unchecked. Rows that are gone are not mentioned,
    /// since the caller may not know of them.
    pub(super) fn remark_on(&self, request: &Request, result: &mut Value) {
        for (member, sources) in [
            ("hidden_sources", &self.denied),
            ("unchecked_sources", &self.unchecked),
        ] {
            let names = sources.iter().map(|source| &request.sources[*source].name);
            if !sources.is_empty() {
                result[member] = json!(Vec::from_iter(names));
            }
        }
        if !self.unchecked.is_empty() {
            result["warning"] = "the database does not answer, so the text from unchecked_sources \
                may have been changed or deleted"
                .into();
        }
        if self.has_changed_rows {
            result["reindexing"] = true.into();
        }
    }
}

/// Marks a result from which the last round has dropped hits.
pub(super) fn mark_as_short(result: &mut Value) {
    result["truncated"] = true.into();
    result["hint"] = REST_OF_OUTDATED.into();
}

/// A result that may be served once its documents are confirmed.
#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) result: Value,
    /// The documents of `result`.
    pub(super) served: Documents,
    /// The documents whose rows are read next.
    pub(super) unconfirmed: Documents,
}

/// The purpose for which a draft takes a document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Served,
    /// The document takes the place of a served one that proves outdated.
    Spare,
}

impl Draft {
    /// Takes the document with `key` from the store at `source`. Returns false if the document is
    /// outdated, or can no longer be confirmed.
    pub(super) fn take(
        &mut self,
        stores: &Snapshots<'_>,
        evidence: &Evidence,
        source: usize,
        key: &str,
        purpose: Use,
    ) -> Result<bool, store::Error> {
        // Several chunks of one document may be hits.
        let is_among = |all: &Documents| all.get(&source).is_some_and(|it| it.contains_key(key));
        if is_among(&self.served) || purpose == Use::Spare && is_among(&self.unconfirmed) {
            return Ok(true);
        }
        let document = stores.on(source, |store| store.document(key))?;
        let Some(document) = document.filter(|_| !evidence.is_outdated(source, key)) else {
            return Ok(false);
        };
        let fingerprint = document.fingerprint();
        if !evidence.confirms(source, key, &fingerprint) {
            if evidence.spare_hits().is_none() {
                return Ok(false);
            }
            let of_source = self.unconfirmed.entry(source).or_default();
            of_source.insert(key.into(), fingerprint.clone());
        }
        if purpose == Use::Served {
            let of_source = self.served.entry(source).or_default();
            of_source.insert(key.into(), fingerprint);
        }
        Ok(true)
    }
}
