//! Names the settings with which a replica ends a read that the writer would finish.

use std::collections::BTreeMap;

use quorumsql_config::Protocol;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::advice::{Obstacle, list};
use crate::facts::answer::State;
use crate::facts::group::Group;
use crate::facts::state::{DELAY, FEEDBACK, LIMITS};
use crate::facts::tables::Tables;

const DEFAULT_DELAY_MS: f64 = 30_000.0;

type Settings = BTreeMap<String, String>;

/// Reports each setting once for all replicas of `group`, if reads go to them.
pub(crate) fn check(
    tables: Tables<'_>,
    group: &Group,
    layout: &Layout,
    states: &[Option<&State>],
    findings: &mut Findings,
) {
    let Some(writer) = layout.writer.filter(|_| tables.routes_to(group.reader())) else {
        return;
    };
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for (index, server) in group
        .servers
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != writer)
    {
        let Some((replica, writer)) = states[index].zip(states[writer]) else {
            continue;
        };
        let replica = &replica.traits.read_limits;
        let writer = &writer.traits.read_limits;
        let limits = LIMITS
            .iter()
            .filter_map(|name| time_limit(group.protocol, name, replica, writer));
        for Obstacle { cause, action } in replay(replica).into_iter().chain(limits) {
            causes
                .entry((cause, action))
                .or_default()
                .push(server.to_string());
        }
    }
    for ((cause, action), servers) in causes {
        let message = format!("long reads can fail on {}: {cause}", list(&servers));
        findings.add(
            Finding::warning(Check::Configuration, message)
                .of(group.protocol)
                .action(action),
        );
    }
}

fn number(settings: &Settings, name: &str) -> Option<f64> {
    settings.get(name)?.parse().ok()
}

fn replay(standby: &Settings) -> Option<Obstacle> {
    let delay = number(standby, DELAY).filter(|millis| *millis >= 0.0)?;
    let after = format!("after at most {} s ({DELAY})", delay / 1000.0);
    if standby.get(FEEDBACK)? == "off" {
        return Some(Obstacle::new(
            format!("{FEEDBACK} is off, so a vacuum on the primary cancels them {after}"),
            format!(
                "On each server: ALTER SYSTEM SET {FEEDBACK} = on; SELECT pg_reload_conf(). The \
                 price is bloat: the primary keeps dead rows until the read ends, as for a read of \
                 its own. Raising {DELAY} instead makes the standby lag for that time."
            ),
        ));
    }
    (delay < DEFAULT_DELAY_MS).then(|| Obstacle::new(
        format!("an exclusive lock on the primary cancels them {after}"),
        format!("Raise {DELAY}. The price: the standby may lag for that time, which also delays its promotion."),
    ))
}

fn time_limit(
    protocol: Protocol,
    name: &str,
    replica: &Settings,
    writer: &Settings,
) -> Option<Obstacle> {
    let own = number(replica, name)?;
    let writers = number(writer, name)?;
    let fix = match protocol {
        Protocol::Mysql => format!("SET GLOBAL {name} = {writers}, also in its configuration file"),
        Protocol::Pgsql => format!("ALTER SYSTEM SET {name} = {writers}; SELECT pg_reload_conf()"),
    };
    (own > 0.0 && (writers <= 0.0 || own < writers)).then(|| Obstacle::new(
        format!("{name} is {own}, and {writers} on the primary"),
        format!("On the replica: {fix}. The price: a runaway read loads it for longer, and may make it lag."),
    ))
}
