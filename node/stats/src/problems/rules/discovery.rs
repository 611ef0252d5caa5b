//! Sources of discovery that the leader cannot follow.

use quorumsql_runtime::DiscoveryFault;
use quorumsql_topology::discovery::{MAX_SERVERS, Source, SourceKind};

use crate::problems::finding::Severity::Warning;
use crate::problems::finding::{Finding, Kind, Subject};
use crate::problems::observations::Observations;

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let faults = seen.discovery_faults.iter();
    faults
        .map(|(source, fault)| finding(source, fault))
        .collect()
}

fn finding(source: &Source, fault: &DiscoveryFault) -> Finding {
    let subject = Subject::Hostgroup(source.protocol, source.hostgroup);
    let name = &source.name;
    let (cause, action) = match fault {
        DiscoveryFault::NoAnswer(why) => (
            format!("{name} gives no servers, so the present ones stay: {why}."),
            match source.kind {
                SourceKind::Dns => "Make the name resolve on all nodes, or correct the source.",
                SourceKind::Aurora => {
                    "Give a running instance a row, and let the monitor's account read Aurora's \
                     list of instances."
                }
            },
        ),
        DiscoveryFault::Refused(why) => (
            format!("The servers of {name} cannot be put in force: {why}."),
            "Correct the row that the refusal names.",
        ),
        DiscoveryFault::TooManyServers => (
            format!("{name} has more than the {MAX_SERVERS} servers that a source may add."),
            "Split the servers among several names.",
        ),
    };
    Finding {
        name: name.clone(),
        summary: format!("{subject} does not follow the servers of {name}."),
        cause,
        action: action.into(),
        ..Finding::new(Kind::DiscoveryFailing, Warning, subject)
    }
}
