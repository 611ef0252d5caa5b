//! The one check of certificate chains, for servers and for clients.
//!
//! webpki builds the path and checks its signatures. It takes any configured certificate for a valid
//! root, so `rules` adds what OpenSSL demands of a path.

use std::cell::Cell;
use std::cmp::Reverse;

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use webpki::{
    CertRevocationList, EndEntityCert, ExpirationPolicy, KeyUsage, OwnedCertRevocationList,
    RevocationOptionsBuilder, VerifiedPath, anchor_from_trusted_cert,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::Trust;
use crate::readable::{Copies, Role, readable};
use crate::refusal::{Fault, Refusal};
use crate::rules::{self, is_self_signed};

/// The role in which a certificate is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A TLS server.
    Server,
    /// A TLS client.
    Client,
}

/// Why the contents of a [`Trust`] can verify nothing.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// No certificate is a root.
    #[error("the CA file has no self-signed certificate; add the root CA to it")]
    NoRoot,
    /// A revocation list cannot be read.
    #[error("a revocation list is unusable: {0}")]
    List(String),
}

/// The usable contents of a [`Trust`].
#[derive(Debug)]
pub struct Authorities {
    /// The self-signed certificates. `anchors` has the same order.
    roots: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
    /// The other certificates. They complete a chain, and need a root themselves.
    intermediates: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    /// The newest comes first, because webpki takes an issuer's first list.
    lists: Vec<List>,
}

#[derive(Debug)]
struct List {
    entries: CertRevocationList<'static>,
    issuer: Vec<u8>,
    this_update: i64,
    next_update: Option<i64>,
}

/// The facts about a valid chain.
#[derive(Clone, Copy, Debug)]
pub struct Verified {
    /// A CA of the chain may sign only for certain names.
    pub(crate) has_name_constraints: bool,
}

impl Authorities {
    /// Sorts the certificates of `trust`, and logs how many are unusable.
    ///
    /// # Errors
    /// There is no usable root, or a revocation list is unusable.
    pub fn new(trust: &Trust) -> Result<Self, TrustError> {
        let lists = trust.revoked.iter().map(List::new);
        let mut all = Self {
            roots: Vec::new(),
            anchors: Vec::new(),
            intermediates: Vec::new(),
            subjects: Vec::new(),
            lists: lists.collect::<Result<_, _>>()?,
        };
        all.lists.sort_by_key(|list| Reverse(list.this_update));
        for der in &trust.roots {
            let copy = readable(der, Role::Authority);
            let (Ok(certificate), Ok(anchor)) = (parse(der), anchor_from_trusted_cert(&copy))
            else {
                continue;
            };
            let subject = certificate.subject().as_raw();
            all.subjects.push(subject.to_vec().into());
            if is_self_signed(&certificate) {
                all.roots.push(der.clone());
                all.anchors.push(anchor.to_owned());
            } else {
                all.intermediates.push(der.clone());
            }
        }
        let unusable = trust.roots.len() - all.subjects.len();
        if unusable > 0 {
            tracing::warn!(
                unusable,
                "certificates of authorities that cannot be used are passed over"
            );
        }
        if all.roots.is_empty() {
            return Err(TrustError::NoRoot);
        }
        Ok(all)
    }

    /// The names of the authorities, from which a client chooses its certificate.
    #[must_use]
    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Checks that the authorities vouch for `leaf`, whose owner has also `shown` these certificates.
    ///
    /// # Errors
    /// No valid chain leads to a root.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        shown: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Verified, Refusal> {
        // A self-signed certificate, as in PostgreSQL's manual ("Creating Certificates"), needs no
        // path. The operator has vouched for these very bytes.
        if self.roots.iter().any(|root| root[..] == leaf[..]) {
            return self.check_path(&[leaf], purpose, now);
        }
        let known = shown.iter().chain(&self.intermediates);
        let intermediates: Vec<_> = known.map(|der| CertificateDer::from(&der[..])).collect();
        let copies = Copies::new(leaf, &intermediates);
        let algorithms = copies.algorithms();
        let algorithms: Vec<_> = algorithms.iter().map(|algorithm| algorithm as _).collect();
        let lists: Vec<_> = self.lists_at(now).map(|list| &list.entries).collect();
        // As in libpq and libmysqlclient: once there is any revocation list, an unexpired list must
        // cover every certificate of the chain.
        let revocation = RevocationOptionsBuilder::new(&lists).ok().map(|options| {
            let options = options.with_expiration_policy(ExpirationPolicy::Enforce);
            options.build()
        });
        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        // After a refusal webpki tries other paths, as through a renewed root beside the expired one.
        let last_verdict = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            let originals = self.originals_of(path, &copies).ok_or(Refusal::Malformed);
            let verdict = originals.and_then(|path| self.check_path(&path, purpose, now));
            let is_valid = verdict.is_ok();
            last_verdict.set(Some(verdict));
            is_valid.then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        let searched = EndEntityCert::try_from(copies.leaf()).and_then(|leaf| {
            let path = leaf.verify_for_usage(
                &algorithms,
                &self.anchors,
                copies.intermediates(),
                now,
                usage,
                revocation,
                Some(&check),
            );
            path.map(drop)
        });
        last_verdict.take().unwrap_or_else(|| {
            let error = searched.err().unwrap_or(webpki::Error::UnknownIssuer);
            Err(self.explain(error, leaf, &intermediates))
        })
    }

    /// The certificates of `path`, from the leaf to the root.
    fn originals_of<'a>(
        &'a self,
        path: &VerifiedPath<'_>,
        copies: &Copies<'a>,
    ) -> Option<Vec<&'a [u8]>> {
        let mut all = vec![copies.original_of(&path.end_entity().der())?];
        for authority in path.intermediate_certificates() {
            all.push(copies.original_of(&authority.der())?);
        }
        // By address, because a renewed root has an equal anchor.
        let mut roots = self.anchors.iter().zip(&self.roots);
        let (_, root) = roots.find(|(anchor, _)| std::ptr::addr_eq(*anchor, path.anchor()))?;
        all.push(root);
        Some(all)
    }

    fn check_path(
        &self,
        path: &[&[u8]],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Verified, Refusal> {
        let path = path.iter().map(|der| parse(der));
        let path = path.collect::<Result<Vec<_>, _>>()?;
        rules::check(&path, purpose, seconds(now))?;
        if let Some(root) = path.last().filter(|_| !self.lists.is_empty()) {
            self.check_revocation_of_root(root, now)?;
        }
        let is_constrained = |ca: &X509Certificate<'_>| !matches!(ca.name_constraints(), Ok(None));
        Ok(Verified {
            has_name_constraints: path.iter().skip(1).any(is_constrained),
        })
    }

    fn check_revocation_of_root(
        &self,
        root: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let mut lists = self.lists_at(now);
        let list = lists.find(|list| list.issuer == root.subject().as_raw());
        let list = list.ok_or(Refusal::NoList)?;
        if list.next_update.is_some_and(|end| end <= seconds(now)) {
            return Err(Refusal::ExpiredList);
        }
        if matches!(root.key_usage(), Ok(Some(usage)) if !usage.value.crl_sign()) {
            return Err(Refusal::of(root, Fault::NoListSigner));
        }
        match list.entries.find_serial(root.raw_serial()) {
            Ok(None) => Ok(()),
            _ => Err(Refusal::Revoked),
        }
    }

    fn lists_at(&self, now: UnixTime) -> impl Iterator<Item = &List> {
        (self.lists.iter()).filter(move |list| list.this_update <= seconds(now))
    }

    /// Puts into words why webpki has found no path.
    fn explain(
        &self,
        error: webpki::Error,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Refusal {
        let Ok(leaf) = parse(leaf) else {
            return Refusal::Malformed;
        };
        let others = intermediates.iter().chain(&self.roots);
        let mut others: Vec<_> = others.filter_map(|der| parse(der).ok()).collect();
        let mut path = vec![leaf];
        while let Some(last) = path.last().filter(|last| !is_self_signed(last))
            && let Some(at) = (others.iter()).position(|ca| ca.subject() == last.issuer())
        {
            path.push(others.swap_remove(at));
        }
        Refusal::of_search(error, &path)
    }
}

impl List {
    fn new(der: &CertificateRevocationListDer<'_>) -> Result<Self, TrustError> {
        let entries = OwnedCertRevocationList::from_der(der)
            .map_err(|error| TrustError::List(error.to_string()))?;
        let (_, list) = parse_x509_crl(der).map_err(|error| TrustError::List(error.to_string()))?;
        Ok(Self {
            entries: entries.into(),
            issuer: list.issuer().as_raw().into(),
            this_update: list.last_update().timestamp(),
            next_update: list.next_update().map(|time| time.timestamp()),
        })
    }
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    let (_, certificate) = parse_x509_certificate(der).map_err(|_| Refusal::Malformed)?;
    Ok(certificate)
}

fn seconds(time: UnixTime) -> i64 {
    time.as_secs().cast_signed()
}
