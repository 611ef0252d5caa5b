//! The bytes by which builds of feature level 4 hand leadership over. A mixed cluster needs this
//! build to read and to write them.

use openraft::raft::TransferLeaderRequest;
use prost::Message as _;
use quorumsql_proto::peer as pb;

use crate::{
    convert,
    type_config::{Vote, log_id},
};

#[test]
fn the_vote_of_a_transfer_keeps_its_bytes() {
    // Node 2 in term 8, with entry 40 of term 7; then the mark of a transfer.
    let ordinary = [0x0a, 4, 0x08, 8, 0x10, 2, 0x12, 4, 0x08, 7, 0x10, 40];
    let of_transfer = [&ordinary[..], &[0x18, 1]].concat();
    for (bytes, is_transfer) in [(&ordinary[..], false), (&of_transfer, true)] {
        let request = convert::vote_request_from(&pb::VoteRequest::decode(bytes).unwrap()).unwrap();
        assert_eq!(
            (
                request.vote,
                request.last_log_id,
                request.leadership_transfer
            ),
            (Vote::new(8, 2), Some(log_id(7, 40)), is_transfer)
        );
        assert_eq!(convert::vote_request_to(&request).encode_to_vec(), bytes);
    }
}

#[test]
fn the_request_for_a_transfer_keeps_its_bytes() {
    // From node 1, the leader of term 7, to node 2, which needs entry 40.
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
