//! The kind of a rejection survives the peer protocol and the table of request ids.

use prost::Message;
use quorumsql_proto::{log as pb, peer};
use quorumsql_store::command::{Rejection, RejectionKind};
use quorumsql_store::state_machine::{ApplyOutcome, ApplyResult};

use crate::network::request::{rejection_from, rejection_to};

const EMPTIES: &str =
    "LOAD MYSQL USERS TO RUNTIME would remove all 2 rows of mysql_users; add FORCE to confirm";

fn stored_kind(bytes: &[u8]) -> RejectionKind {
    ApplyResult::decode(bytes)
        .unwrap()
        .into_committed()
        .unwrap_err()
        .kind
}

#[test]
fn the_kind_is_sent_and_stored_whatever_the_message_says() {
    for kind in [
        RejectionKind::Other,
        RejectionKind::EmptiesTable,
        RejectionKind::InvalidRow,
    ] {
        let rejection = Rejection {
            kind,
            ..Rejection::admin(EMPTIES)
        };
        assert_eq!(
            rejection_from(rejection_to(rejection.clone())).unwrap(),
            rejection
        );
        let result = ApplyResult {
            kind,
            ..ApplyResult::refused(1, ApplyOutcome::Refused, EMPTIES)
        };
        assert_eq!(stored_kind(&result.encode()), kind);
    }
}

#[test]
fn refusals_of_builds_that_know_no_kind_are_recognised() {
    for (message, kind) in [
        (EMPTIES, RejectionKind::EmptiesTable),
        (
            "LOAD MYSQL USERS TO RUNTIME refused: mysql_users ('a')",
            RejectionKind::InvalidRow,
        ),
        ("no such table: t", RejectionKind::Other),
    ] {
        let sent = peer::Rejection {
            message: format!("ProxySQL Admin Error: {message}"),
            ..Default::default()
        };
        assert_eq!(rejection_from(sent).unwrap().kind, kind);
        let stored = pb::ApplyResult {
            outcome: pb::ApplyOutcome::Refused.into(),
            message: message.into(),
            ..Default::default()
        };
        assert_eq!(stored_kind(&stored.encode_to_vec()), kind);
    }
}
