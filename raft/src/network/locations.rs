//! The IP addresses of the members that advertise a host name.
//!
//! A restarted container has a new IP address, and DNS caches keep the former one for a while. So a member announces
//! its address with each status report, and voters relay the addresses at which the other voters answer.
//!
//! An address is only a hint: NAT or a service mesh may make it wrong. It replaces the member's name only after the
//! member has answered there with its own key (`core::locate`), and only for as long as the member answers. A
//! process that still answers is never left for another one ([`super::processes`]).
//!
//! A member that has not moved is called by name, even while its name fails. The name may lead over a relay or a
//! network that the operator has chosen.
//!
//! The addresses travel as gRPC metadata.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::{Request, metadata::MetadataMap};

use super::metadata;

/// How often an announced address is tried while the member's present address works.
const MAX_TRIALS: u8 = 5;
/// After this long without an answer at its IP address, a member is called by name again.
const SILENCE: Duration = Duration::from_secs(3);
/// The most addresses that are relayed or stored, more than a cluster has voters.
const MAX_LISTED: usize = 16;

/// The known addresses by node id.
pub(crate) struct Locations {
    /// The address of this node's peer port. `None` = the node advertises an IP address, which cannot be outdated.
    own: Option<SocketAddr>,
    members: Mutex<BTreeMap<u64, Location>>,
    /// Notified when [`Self::candidates`] may have something to try.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct Location {
    /// The address from the member's last report, or from before this node's restart.
    announced: Option<SocketAddr>,
    /// Whether `announced` may replace the name.
    need: Need,
    /// The number of trials of `announced` that were made while the member answered elsewhere.
    trials: u8,
    /// The address at which a voter reaches the member.
    relayed: Option<SocketAddr>,
    /// The address at which this node calls the member; `None` = the member's name.
    in_use: Option<SocketAddr>,
    /// Since when calls to the member have failed.
    failing_since: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Need {
    /// The member has answered by name since its announcement, or has announced nothing.
    #[default]
    NameWorks,
    /// The first announcement came at this time, and the member has not answered by name since.
    Unknown(Instant),
    /// The member has changed its address, so its name may be outdated.
    Moved,
}

impl Location {
    fn has_untried_address(&self) -> bool {
        self.need == Need::Moved && self.announced != self.in_use && self.trials < MAX_TRIALS
    }

    /// The announced address, if the name may be outdated. A member whose name keeps failing from the first
    /// announcement on may have moved while this node was down.
    fn substitute(&self, now: Instant) -> Option<SocketAddr> {
        let is_needed = match self.need {
            Need::NameWorks => false,
            Need::Unknown(since) => now.duration_since(since) >= SILENCE,
            Need::Moved => true,
        };
        self.announced.filter(|_| is_needed)
    }
}

/// Whether the host of `HOST:PORT` is a name rather than an IP address.
pub(crate) fn is_name(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err()
}

impl Locations {
    /// `stored` is the text of [`Self::to_stored`] from before the restart.
    pub(crate) fn new(own: Option<SocketAddr>, stored: &str) -> Self {
        let members = parse_list(stored).map(|(id, address)| {
            let location = Location {
                announced: Some(address),
                need: Need::Moved,
                ..Location::default()
            };
            (id, location)
        });
        Self {
            own,
            members: Mutex::new(members.collect()),
            changed: Notify::new(),
        }
    }

    /// The address to dial for the member that advertises `advertised`.
    pub(crate) fn route(&self, id: u64, advertised: &str) -> String {
        let in_use = self.members.lock().get(&id).and_then(|known| known.in_use);
        in_use.map_or_else(|| advertised.to_owned(), |address| address.to_string())
    }

    /// Wraps a status report in a call that announces this node's address.
    pub(crate) fn announce<T>(&self, report: T) -> Request<T> {
        let mut request = Request::new(report);
        if let Some(value) = self.own.and_then(|own| own.to_string().parse().ok()) {
            request.metadata_mut().insert(metadata::LISTENS, value);
        }
        request
    }

    /// Records the announcement of the authenticated member `id`. A member that listens on all interfaces is expected
    /// at `source`, where its call came from.
    pub(crate) fn note_announced(&self, id: u64, headers: &MetadataMap, source: IpAddr) {
        let Ok(mut address) = header(headers, metadata::LISTENS).parse::<SocketAddr>() else {
            return;
        };
        if address.ip().is_unspecified() {
            address.set_ip(source.to_canonical());
        }
        let mut members = self.members.lock();
        let known = members.entry(id).or_default();
        match known.announced.replace(address) {
            None => known.need = Need::Unknown(Instant::now()),
            Some(former) if former == address => {}
            Some(_) => {
                known.need = Need::Moved;
                known.trials = 0;
            }
        }
        if known.has_untried_address() {
            self.changed.notify_one();
        }
    }

    /// Adds the addresses at which `voters` answer to the answer to a status report.
    pub(crate) fn relay(&self, voters: &[u64], headers: &mut MetadataMap) {
        let list = self.list(voters, |known| {
            known.in_use.filter(|_| known.failing_since.is_none())
        });
        if !list.is_empty()
            && let Ok(value) = list.parse()
        {
            headers.insert(metadata::LOCATIONS, value);
        }
    }

    /// Records the addresses that a voter has relayed. Only members that this node calls are recorded.
    pub(crate) fn note_relayed(&self, headers: &MetadataMap) {
        let mut members = self.members.lock();
        for (id, address) in parse_list(header(headers, metadata::LOCATIONS)) {
            if let Some(known) = members.get_mut(&id) {
                known.relayed = Some(address);
            }
        }
    }

    /// Records that a call to the member was answered.
    pub(crate) fn note_answer(&self, id: u64) {
        let mut members = self.members.lock();
        let known = members.entry(id).or_default();
        known.failing_since = None;
        if known.in_use.is_none() && known.need != Need::Moved {
            known.need = Need::NameWorks;
        }
    }

    /// Records that a call to the member has failed.
    pub(crate) fn note_failure(&self, id: u64, now: Instant) {
        let mut members = self.members.lock();
        let known = members.entry(id).or_default();
        let since = *known.failing_since.get_or_insert(now);
        if now.duration_since(since) >= SILENCE {
            known.in_use = None;
        }
        known.trials = 0;
        self.changed.notify_one();
    }

    /// The addresses at which the member should be tried now.
    pub(crate) fn candidates(&self, id: u64, now: Instant) -> Vec<SocketAddr> {
        let mut members = self.members.lock();
        let Some(known) = members.get_mut(&id) else {
            return Vec::new();
        };
        let mut candidates = Vec::new();
        if known.failing_since.is_some() {
            candidates.extend(known.substitute(now).into_iter().chain(known.relayed));
        } else if known.has_untried_address() {
            // Even a name that works now is replaced: the next lookup may reach another DNS cache.
            known.trials += 1;
            candidates.extend(known.announced);
        }
        candidates.dedup();
        candidates.retain(|address| Some(*address) != known.in_use);
        candidates
    }

    /// Calls the member at `address` from now on, because the member has answered there.
    pub(crate) fn adopt(&self, id: u64, address: SocketAddr) {
        let mut members = self.members.lock();
        let known = members.entry(id).or_default();
        known.in_use = Some(address);
        known.need = Need::Moved;
        known.failing_since = None;
    }

    /// Forgets the nodes that have left.
    pub(crate) fn retain(&self, is_kept: impl Fn(u64) -> bool) {
        self.members.lock().retain(|id, _| is_kept(*id));
    }

    /// The addresses of the `voters` that have moved, for this node's next start.
    pub(crate) fn to_stored(&self, voters: &[u64]) -> String {
        self.list(voters, |known| {
            let has_moved = known.need == Need::Moved;
            known.in_use.or(known.announced.filter(|_| has_moved))
        })
    }

    /// Writes a list such as `2=10.0.0.7:6035 5=10.0.0.9:6035`.
    fn list(&self, ids: &[u64], address_of: impl Fn(&Location) -> Option<SocketAddr>) -> String {
        let members = self.members.lock();
        let entry = |id: &u64| Some(format!("{id}={}", address_of(members.get(id)?)?));
        let entries: Vec<String> = ids.iter().filter_map(entry).take(MAX_LISTED).collect();
        entries.join(" ")
    }
}

fn header<'a>(headers: &'a MetadataMap, name: &str) -> &'a str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}

/// Reads what [`Locations::list`] writes, and skips damaged entries.
fn parse_list(list: &str) -> impl Iterator<Item = (u64, SocketAddr)> {
    let entries = list.split_whitespace().take(MAX_LISTED);
    entries.filter_map(|entry| {
        let (id, address) = entry.split_once('=')?;
        Some((id.parse().ok()?, address.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "pod2:6035";

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    /// Gives `locations` a report from node 2, which listens on `listens` and calls from 10.0.0.7.
    fn tell(locations: &Locations, listens: &str) {
        let report = Locations::new(Some(address(listens)), "").announce(());
        locations.note_announced(2, report.metadata(), "::ffff:10.0.0.7".parse().unwrap());
    }

    /// A node that has seen node 2 move to `listens`.
    fn told(listens: &str) -> Locations {
        let locations = Locations::new(None, "");
        tell(&locations, "10.0.0.1:6035");
        tell(&locations, listens);
        locations
    }

    #[test]
    fn a_name_is_bypassed_without_a_move_only_if_it_has_never_worked() {
        for name_has_worked in [true, false] {
            let locations = Locations::new(None, "");
            let start = Instant::now();
            tell(&locations, "10.0.0.7:6035");
            if name_has_worked {
                locations.note_answer(2);
            }
            locations.note_failure(2, start);
            assert!(locations.candidates(2, start).is_empty());
            let later = locations.candidates(2, Instant::now() + SILENCE);
            assert_eq!(later.is_empty(), name_has_worked);
            assert_eq!(locations.to_stored(&[2]), "");
        }
    }

    #[test]
    fn an_address_replaces_the_name_only_while_the_member_answers_there() {
        for (listens, expected) in [
            ("0.0.0.0:6035", "10.0.0.7:6035"),
            ("[::]:7000", "10.0.0.7:7000"),
            ("[fd00::1]:6035", "[fd00::1]:6035"),
        ] {
            let locations = told(listens);
            assert_eq!(locations.candidates(2, Instant::now()), [address(expected)]);
            assert_eq!(locations.route(2, NAME), NAME);
            locations.adopt(2, address(expected));
            assert!(locations.candidates(2, Instant::now()).is_empty());
            let now = Instant::now();
            locations.note_failure(2, now);
            assert_eq!(locations.route(2, NAME), expected);
            locations.note_failure(2, now + SILENCE);
            assert_eq!(locations.route(2, NAME), NAME);
            assert_eq!(locations.candidates(2, Instant::now()), [address(expected)]);
        }
    }

    #[test]
    fn an_address_behind_nat_is_given_up_while_the_name_works() {
        let locations = told("0.0.0.0:6035");
        let trials = (0..100).filter(|_| !locations.candidates(2, Instant::now()).is_empty());
        assert_eq!(trials.count(), usize::from(MAX_TRIALS));
        assert_eq!(locations.route(2, NAME), NAME);
    }

    #[test]
    fn addresses_reach_other_members_and_the_next_start() {
        let voter = told("0.0.0.0:6035");
        let moved = address("10.0.0.7:6035");
        voter.adopt(2, moved);
        let mut answer = MetadataMap::new();
        voter.relay(&[1, 2, 3], &mut answer);

        let other = Locations::new(None, "");
        other.note_answer(2);
        other.note_relayed(&answer);
        assert!(other.candidates(2, Instant::now()).is_empty());
        other.note_failure(2, Instant::now());
        assert_eq!(other.candidates(2, Instant::now()), [moved]);

        let restarted = Locations::new(None, &(voter.to_stored(&[1, 2, 3]) + " 3=10.0"));
        assert_eq!(restarted.candidates(2, Instant::now()), [moved]);
        assert!(restarted.candidates(3, Instant::now()).is_empty());
    }
}
