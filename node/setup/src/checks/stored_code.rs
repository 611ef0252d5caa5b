//! Names the triggers, views and routines that will pin their sessions for life, before any client
//! has run them.

use std::collections::BTreeMap;

use quorumsql_dataplane::DataPlane;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::stored_code::{self, Found, TIME, Target};
use crate::facts::tables::prefix;

/// The most objects that one finding names.
const MAX_NAMED: usize = 25;

/// Reads the stored code of `targets`, and reports the objects that pin for life.
pub(crate) async fn check(dataplane: &DataPlane, targets: Vec<Target>, findings: &mut Findings) {
    if targets.is_empty() {
        return;
    }
    let Some(all) = stored_code::read(dataplane.clone(), targets).await else {
        let message =
            "triggers, views and functions were not checked: the node could not start the check";
        return findings.add(Finding::warning(Check::Unfinished, message));
    };
    for found in &all {
        report(found, findings);
    }
}

fn report(found: &Found, findings: &mut Findings) {
    let protocol = found.protocol;
    let mut by_remedy = BTreeMap::<_, Vec<_>>::new();
    for (database, pin) in &found.pins {
        let place = match database.as_str() {
            "" => String::new(),
            name => format!(" in database {name}"),
        };
        let object = format!("{}{place} ({})", pin.object, pin.reason);
        by_remedy.entry(pin.remedy).or_default().push(object);
    }
    for (remedy, mut objects) in by_remedy {
        if objects.len() > MAX_NAMED {
            let more = objects.split_off(MAX_NAMED).len();
            let table = format!("stats_{}_sharing", prefix(protocol));
            objects.push(format!(
                "and {more} more, which {table} lists under traffic"
            ));
        }
        let message = format!(
            "a session that runs these triggers, views or functions keeps its server connection until it ends: {}",
            objects.join("; ")
        );
        let action = format!(
            "To pool connections, {remedy} (docs/configure/servers.md#pinned-connections). \
             Otherwise allow a connection for each such client in max_connections."
        );
        let finding = Finding::warning(Check::Pins, message);
        findings.add(finding.of(protocol).action(action));
    }
    if found.is_out_of_time {
        let message = format!(
            "the triggers, views and functions of hostgroup {} were not all checked within {} s",
            found.hostgroup,
            TIME.as_secs()
        );
        let action = format!(
            "Under traffic, stats_{}_sharing names the code that pins sessions.",
            prefix(protocol)
        );
        let finding = Finding::warning(Check::Unfinished, message);
        findings.add(finding.of(protocol).action(action));
    }
}
