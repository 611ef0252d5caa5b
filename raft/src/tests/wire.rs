//! The bytes by which builds of the previous level hand leadership over and answer a leader. A mixed cluster needs this
//! build to read and write the same bytes.

use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest};
use prost::Message as _;
use quorumsql_proto::peer as pb;

use crate::{
    convert,
    type_config::{Entry, Vote, log_id},
};

#[test]
fn the_vote_of_a_transfer_keeps_its_bytes() {
    // Node 2 in term 8, with entry 40 of term 7; then the mark of a transfer.
    let ordinary = [0x0a, 4, 0x08, 8, 0x10, 2, 0x12, 4, 0x08, 7, 0x10, 40];
    let of_transfer = [&ordinary[..], &[0x18, 1]].concat();
    for (bytes, is_transfer) in [(&ordinary[..], false), (&of_transfer, true)] {
        let decoded = pb::VoteRequest::decode(bytes).unwrap();
        let leader = Vote::new_committed(7, 1);
        let request = convert::vote_request_from(&decoded, leader).unwrap();
        assert_eq!(
            (
                request.vote,
                request.last_log_id,
                request.leadership_transfer_from
            ),
            (
                Vote::new(8, 2),
                Some(log_id(7, 40)),
                is_transfer.then_some(leader)
            )
        );
        assert_eq!(convert::vote_request_to(&request).encode_to_vec(), bytes);
    }
}

#[test]
fn a_transfer_overrides_only_the_lease_of_the_term_before() {
    let request = pb::VoteRequest {
        vote: Some(convert::vote_to(&Vote::new(8, 2))),
        last_log_id: None,
        leadership_transfer: true,
    };
    for own in [
        Vote::new_committed(6, 1),
        Vote::new_committed(8, 3),
        Vote::new(7, 1),
    ] {
        let request = convert::vote_request_from(&request, own).unwrap();
        assert_eq!(request.leadership_transfer_from, None, "{own}");
    }
}

#[test]
fn answers_to_entries_keep_their_bytes() {
    let blank = |index| Entry {
        log_id: log_id(7, index),
        payload: openraft::EntryPayload::Blank,
    };
    let range = convert::AppendRange::of(&AppendEntriesRequest {
        vote: Vote::new_committed(7, 1),
        prev_log_id: Some(log_id(7, 40)),
        entries: vec![blank(41), blank(42)],
        leader_commit: None,
    });
    let read = |bytes: &[u8]| {
        convert::append_response_from(pb::AppendResponse::decode(bytes).unwrap(), range)
    };
    let conflict = AppendError::Conflict {
        log_id: log_id(7, 40),
        hint: None,
    };
    for (bytes, answer) in [
        (&[0x0a, 0][..], Ok(Some(log_id(7, 42)))),
        (&[0x12, 4, 0x08, 7, 0x10, 41], Ok(Some(log_id(7, 41)))),
        (&[0x1a, 0], Err(conflict)),
        (
            &[0x22, 4, 0x08, 8, 0x10, 2],
            Err(AppendError::HigherVote(Vote::new(8, 2))),
        ),
    ] {
        assert_eq!(read(bytes).unwrap(), answer);
        assert_eq!(
            convert::append_response_to(&answer, range).encode_to_vec(),
            bytes
        );
    }
    assert!(
        read(&[0x12, 4, 0x08, 7, 0x10, 43]).is_err(),
        "entry 43 was not sent"
    );
}

#[test]
fn the_request_for_a_transfer_keeps_its_bytes() {
    // A request from node 1, the leader of term 7, to node 2, which needs entry 40.
    let bytes = [
        0x0a, 6, 0x08, 7, 0x10, 1, 0x18, 1, 0x10, 2, 0x1a, 4, 0x08, 7, 0x10, 40,
    ];
    let request = TransferLeaderRequest::new(Vote::new_committed(7, 1), 2, Some(log_id(7, 40)));
    let decoded = pb::TransferLeaderRequest::decode(&bytes[..]).unwrap();
    assert_eq!(convert::transfer_request_from(&decoded).unwrap(), request);
    assert_eq!(
        convert::transfer_request_to(&request).encode_to_vec(),
        bytes
    );
}
