//! `throttle_connections_per_sec`: limits the new connections of each hostgroup across all workers.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol};

/// Counts the connections opened in the current second.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    began: Option<Instant>,
    opened: HashMap<(Protocol, HostgroupId), u32>,
}

impl Throttle {
    /// Counts a new connection and returns `true`, unless the hostgroup has reached `per_second`.
    pub(crate) fn admits(
        &mut self,
        hostgroup: (Protocol, HostgroupId),
        per_second: u32,
        now: Instant,
    ) -> bool {
        if self
            .began
            .is_none_or(|began| now.saturating_duration_since(began) >= Duration::from_secs(1))
        {
            self.began = Some(now);
            self.opened.clear();
        }
        let opened = self.opened.entry(hostgroup).or_default();
        let has_room = *opened < per_second;
        *opened += u32::from(has_room);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hostgroup_has_so_many_a_second() {
        let mut throttle = Throttle::default();
        let start = Instant::now();
        for (hostgroup, millis, expected) in [
            (1, 0, true),
            (1, 1, true),
            (1, 2, false),
            (2, 3, true),
            (1, 999, false),
            (1, 1000, true),
        ] {
            let now = start + Duration::from_millis(millis);
            assert_eq!(
                throttle.admits((Protocol::Mysql, HostgroupId(hostgroup)), 2, now),
                expected,
                "{hostgroup} at {millis}"
            );
        }
    }
}
