//! The faults of hosts and links. A fault names hosts by their places, because the primary moves.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use quorumsql_basics::random::SeededRandom;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Kind {
    /// The host loses both others
    Isolate,
    /// The host's packets are dropped, but it still receives
    Mute,
    /// The host receives nothing, but its packets still arrive
    Deafen,
    /// The host falls silent, and its processes are killed; it boots at the end
    PowerOff,
    /// The host falls silent, and its node and server stand still, as in a paused virtual machine
    Pause,
    /// Two hosts lose each other
    Link,
    /// The first host's packets to the second are dropped
    OneWay,
}

/// The place of a host when a round begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Place {
    Primary,
    Replica,
    /// The second replica's host, or the witness
    Third,
}

pub(super) const PLACES: [Place; 3] = [Place::Primary, Place::Replica, Place::Third];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) victim: Place,
    /// The other end of a link; `None` if the fault concerns both other hosts.
    pub(super) peer: Option<Place>,
    /// Where the nodes' leader is when the fault begins.
    pub(super) leader: Place,
}

impl Kind {
    fn has_peer(self) -> bool {
        matches!(self, Self::Link | Self::OneWay)
    }
}

impl Fault {
    pub(super) fn random(dice: &mut SeededRandom) -> Self {
        let kind = dice.of(Kind::value_variants());
        // Most can go wrong around the primary.
        let victim = if dice.once_in(3) {
            Place::Primary
        } else {
            dice.of(&PLACES)
        };
        Self::aimed(kind, victim, dice)
    }

    pub(super) fn each_kind(mut dice: SeededRandom) -> impl Iterator<Item = Self> {
        let kinds = Kind::value_variants().iter();
        kinds.map(move |&kind| Self::aimed(kind, Place::Primary, &mut dice))
    }

    fn aimed(kind: Kind, victim: Place, dice: &mut SeededRandom) -> Self {
        let others: Vec<_> = PLACES
            .into_iter()
            .filter(|place| *place != victim)
            .collect();
        Self {
            kind,
            victim,
            peer: kind.has_peer().then(|| dice.of(&others)),
            leader: dice.of(&PLACES),
        }
    }

    /// The hosts that the victim loses.
    pub(super) fn lost(self) -> impl Iterator<Item = Place> {
        let is_lost = move |place: &Place| match self.peer {
            Some(peer) => *place == peer,
            None => *place != self.victim,
        };
        PLACES.into_iter().filter(is_lost)
    }

    /// The hosts whose clients must be served during the fault: those that reach a majority and the
    /// primary, or its successor.
    pub(super) fn spared(self) -> impl Iterator<Item = Place> {
        let lost = match (self.victim, self.peer) {
            (victim, None) | (victim, Some(Place::Primary)) => Some(victim),
            (Place::Primary, peer) => peer,
            (_, Some(_)) => None,
        };
        PLACES.into_iter().filter(move |place| Some(*place) != lost)
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("`{text}` is not {SYNTAX}");
        let (kind, rest) = text.split_once(':').ok_or_else(malformed)?;
        let (hosts, leader) = rest.split_once('@').ok_or_else(malformed)?;
        let place = |name| Place::from_str(name, false);
        let (victim, peer) = match hosts.split_once('-') {
            Some((victim, peer)) => (place(victim)?, Some(place(peer)?)),
            None => (place(hosts)?, None),
        };
        let kind = Kind::from_str(kind, false)?;
        if kind.has_peer() != peer.is_some() || peer == Some(victim) {
            return Err("link and one-way take two different hosts, and the others one".into());
        }
        Ok(Self {
            kind,
            victim,
            peer,
            leader: place(leader)?,
        })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", name(&self.kind), name(&self.victim))?;
        if let Some(peer) = &self.peer {
            write!(f, "-{}", name(peer))?;
        }
        write!(f, "@{}", name(&self.leader))
    }
}

const SYNTAX: &str = "KIND:HOST@LEADER or KIND:HOST-HOST@LEADER";

fn name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no value is skipped");
    value.get_name().to_owned()
}

pub(super) fn help() -> String {
    let mut text = format!(
        "The rounds, each {SYNTAX}. A host, and the leader's host, is primary, replica or third. \
         Default: each kind once, aimed at the primary.\n"
    );
    let kinds = Kind::value_variants().iter();
    for kind in kinds.filter_map(Kind::to_possible_value) {
        let help = kind.get_help().cloned().unwrap_or_default();
        text += &format!("\n- {}: {help}", kind.get_name());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_fault_can_be_played_again() {
        let mut dice = SeededRandom(1);
        for fault in (0..100).map(|_| Fault::random(&mut dice)) {
            assert_eq!(fault.to_string().parse(), Ok(fault));
        }
        for text in [
            "link:primary@third",
            "mute:primary-third@third",
            "link:third-third@third",
            "pause",
        ] {
            assert!(text.parse::<Fault>().is_err(), "{text}");
        }
    }
}
