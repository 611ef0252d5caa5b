//! The pool during a cutover of hostgroups 1 and 2. Hostgroup 3 is outside that domain.

use quorumsql_config::CutoverHold::{self, Closing, Keeping};
use quorumsql_config::ServingSide;
use quorumsql_io::ticker::micros;

use super::sizes::paused;
use super::*;

fn state(host: &str, hold: Option<CutoverHold>, type_changes: u64) -> RuntimeState {
    let mut state = config(
        1,
        &[server(1, host, 9), server(2, "r", 9), server(3, "x", 9)],
    );
    let side = ServingSide {
        protocol: Fake::PROTOCOL,
        pair: ReplicationPair {
            writer: HostgroupId(1),
            reader: HostgroupId(2),
        },
        identity: Some(host.into()),
        type_changes,
        hold,
    };
    state.placement = Arc::new(Placement::clone(&state.placement).with_sides(vec![side]));
    state
}

#[test]
fn a_held_request_outlasts_its_timeout_and_a_resume_and_gets_the_new_side() {
    with_runtime(|| {
        let workers = Workers::new(1, state("old", Some(Keeping), 0));
        let [mut writer, mut reader, mut other] = users(&workers);
        let mut write = writer.acquire(1);
        let mut read = reader.acquire(2);
        assert_eq!(other.take(3).host, "x");
        let closing = || state("old", Some(Closing), 0);
        for next in [paused(closing()), closing(), paused(state("new", None, 0))] {
            waits(&mut write);
            waits(&mut read);
            workers.swap(next);
            workers.advance(300);
        }
        waits(&mut write);
        workers.swap(state("new", None, 0));
        workers.advance(1);
        assert_eq!(ready(&mut write).unwrap().host, "new");
        assert_eq!(ready(&mut read).unwrap().host, "r");
    });
}

#[test]
fn no_connection_from_before_a_fence_is_used_even_if_the_node_saw_only_a_part_of_the_hold() {
    with_runtime(|| {
        for seen in [Keeping, Closing] {
            let workers = Workers::new(1, state("old", None, 0));
            let [mut user] = users(&workers);
            for hostgroup in [1, 2, 3] {
                user.take(hostgroup).release();
            }
            workers.swap(state("old", Some(seen), 0));
            workers.swap(state("old", None, 0));
            assert_eq!([1, 2, 3].map(|id| user.take(id).number), [3, 4, 2]);
        }
    });
}

#[test]
fn other_types_concern_the_earlier_sessions_of_a_node_that_saw_no_hold() {
    with_runtime(|| {
        let workers = Workers::new(1, state("old", None, 1));
        let cutovers = workers.rows.cutovers(Fake::PROTOCOL);
        let earlier = micros() - 1;
        assert!(!cutovers.may_concern(earlier));
        // The domain has moved there and back.
        workers.swap(state("old", None, 3));
        let later = micros();
        workers.swap(state("new", None, 3));
        let ended = |opened| [1, 2, 3].map(|id| cutovers.has_other_types(HostgroupId(id), opened));
        assert_eq!(
            (ended(earlier), ended(later)),
            ([true, true, false], [false; 3])
        );
        assert!(cutovers.may_concern(earlier) && !cutovers.may_concern(later));
    });
}
