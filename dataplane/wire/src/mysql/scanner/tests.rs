use super::*;
use crate::mysql::column::{Column, End, write_columns, write_definitions, write_text_row};
use crate::mysql::packet::{MAX_PART, PacketWriter};
use crate::mysql::response::ErrPacket;

const EOF: Capabilities = Capabilities::PROTOCOL_41;
const NO_EOF: Capabilities =
    Capabilities(Capabilities::DEPRECATE_EOF.0 | Capabilities::SESSION_TRACK.0);

/// Feeds `bytes` in pieces of `step` and returns what a client would get.
fn relay(scanner: &mut ResponseScanner, bytes: &[u8], step: usize) -> Result<Vec<u8>, WireError> {
    let mut sent = Vec::new();
    let mut kept = Vec::new();
    for piece in bytes.chunks(step) {
        kept.extend_from_slice(piece);
        let scanned = scanner.scan(&mut kept)?;
        sent.extend_from_slice(&kept[..scanned.forward]);
        kept.truncate(scanned.end);
        kept.drain(..scanned.forward);
    }
    Ok(sent)
}

fn two_results(capabilities: Capabilities) -> Vec<u8> {
    let mut out = Vec::new();
    let mut packets = PacketWriter::new(&mut out, 1);
    for status in [
        Status::AUTOCOMMIT.with(Status::MORE_RESULTS),
        Status::AUTOCOMMIT,
    ] {
        write_columns(
            &[Column::text("a"), Column::text("b")],
            capabilities,
            status,
            &mut packets,
        );
        for _ in 0..20 {
            write_text_row([Some(&b"\xfe\xff\x00"[..]), None], &mut packets);
        }
        End {
            status,
            warnings: 2,
        }
        .write(capabilities, &mut packets);
    }
    out
}

#[test]
fn results_pass_unchanged_in_pieces_of_any_size() {
    for capabilities in [EOF, NO_EOF] {
        let bytes = two_results(capabilities);
        for step in [1, 2, 3, 5, 7, 64, bytes.len()] {
            let mut scanner =
                ResponseScanner::new(ResponseKind::Results, capabilities, capabilities);
            assert_eq!(relay(&mut scanner, &bytes, step).unwrap(), bytes, "{step}");
            assert!(scanner.is_done());
            assert_eq!(scanner.answer().warnings, 2);
        }
        let mut scanner = ResponseScanner::new(ResponseKind::Results, capabilities, capabilities);
        let sent = relay(&mut scanner, &bytes[..bytes.len() - 1], 9).unwrap();
        assert!(
            !scanner.is_done() && sent.len() < bytes.len(),
            "the last packet is kept until it is whole"
        );
    }
}

#[test]
fn an_answer_in_one_piece_leaves_in_one_piece() {
    let mut bytes = two_results(NO_EOF);
    let mut scanner = ResponseScanner::new(ResponseKind::Results, NO_EOF, NO_EOF);
    let length = bytes.len();
    assert_eq!(
        scanner.scan(&mut bytes),
        Ok(Scanned {
            forward: length,
            end: length
        })
    );
}

#[test]
fn rows_of_more_than_a_full_part() {
    for capabilities in [EOF, NO_EOF] {
        for length in [MAX_PART - 9, MAX_PART - 8, MAX_PART + 10] {
            let mut bytes = Vec::new();
            let mut packets = PacketWriter::new(&mut bytes, 1);
            write_columns(
                &[Column::text("a")],
                capabilities,
                Status::default(),
                &mut packets,
            );
            let value = vec![0xfe; length];
            write_text_row([Some(&value[..])], &mut packets);
            End::default().write(capabilities, &mut packets);
            let mut scanner =
                ResponseScanner::new(ResponseKind::Results, capabilities, capabilities);
            assert!(
                relay(&mut scanner, &bytes, 65_536).unwrap() == bytes,
                "{length}"
            );
            assert!(scanner.is_done());
        }
    }
}

#[test]
fn session_state_is_kept_and_stripped_for_a_client_without_it() {
    let state = b"\x01\x05\x04shop";
    let mut bytes = Vec::new();
    let mut packets = PacketWriter::new(&mut bytes, 1);
    let first = Status::MORE_RESULTS.with(Status::SESSION_STATE_CHANGED);
    packets.packet(|out| {
        OkPacket {
            status: first,
            info: b"hi",
            state,
            ..OkPacket::default()
        }
        .encode(0, out)
    });
    packets.packet(|out| {
        OkPacket {
            affected: 7,
            insert_id: 9,
            ..OkPacket::default()
        }
        .encode(0, out)
    });
    for step in [1, bytes.len()] {
        let mut scanner =
            ResponseScanner::new(ResponseKind::Results, NO_EOF, Capabilities::DEPRECATE_EOF);
        let sent = relay(&mut scanner, &bytes, step).unwrap();
        assert_eq!(
            sent,
            b"\x0a\0\0\x01\0\0\0\x08\0\0\0\x02hi\x07\0\0\x02\0\x07\x09\0\0\0\0"
        );
        assert!(scanner.is_done());
        let answer = scanner.into_answer();
        assert_eq!(
            (answer.state.as_slice(), answer.affected, answer.insert_id),
            (&state[..], 7, 9)
        );
    }
    let mut scanner = ResponseScanner::new(ResponseKind::Results, NO_EOF, NO_EOF);
    assert_eq!(relay(&mut scanner, &bytes, 5).unwrap(), bytes);
}

#[test]
fn the_flag_of_session_state_is_taken_out_of_an_eof() {
    let changed = Status::AUTOCOMMIT.with(Status::SESSION_STATE_CHANGED);
    let bytes = |status: Status| {
        let mut bytes = Vec::new();
        let mut packets = PacketWriter::new(&mut bytes, 1);
        write_columns(&[Column::text("a")], EOF, status, &mut packets);
        write_text_row([None], &mut packets);
        End {
            status,
            warnings: 3,
        }
        .write(EOF, &mut packets);
        bytes
    };
    for step in [1, 7, 1000] {
        let mut scanner = ResponseScanner::new(
            ResponseKind::Results,
            EOF.with(Capabilities::SESSION_TRACK),
            EOF,
        );
        assert_eq!(
            relay(&mut scanner, &bytes(changed), step).unwrap(),
            bytes(Status::AUTOCOMMIT)
        );
        assert_eq!(scanner.answer().status, Some(changed));
    }
}

#[test]
fn prepare_answers_get_the_clients_statement_id() {
    for capabilities in [EOF, NO_EOF] {
        for (parameters, columns) in [(0u16, 0u16), (2, 0), (0, 3), (2, 3)] {
            let mut bytes = Vec::new();
            let mut packets = PacketWriter::new(&mut bytes, 1);
            packets.packet(|out| {
                PrepareOk {
                    statement: 77,
                    columns,
                    parameters,
                    warnings: 0,
                }
                .encode(out)
            });
            for count in [parameters, columns] {
                write_definitions(
                    &vec![Column::text("?"); usize::from(count)],
                    capabilities,
                    Status::default(),
                    &mut packets,
                );
            }
            let mut scanner =
                ResponseScanner::new(ResponseKind::Prepare, capabilities, capabilities)
                    .with_statement(5);
            let sent = relay(&mut scanner, &bytes, 3).unwrap();
            assert!(scanner.is_done(), "{parameters} {columns}");
            assert_eq!(PrepareOk::decode(&sent[4..]).unwrap().statement, 5);
            assert_eq!(scanner.answer().prepared.unwrap().statement, 77);
            assert_eq!(sent[9..], bytes[9..]);
        }
    }
}

#[test]
fn errors_end_an_answer_anywhere_but_among_definitions() {
    let mut bytes = Vec::new();
    let mut packets = PacketWriter::new(&mut bytes, 1);
    write_columns(&[Column::text("a")], EOF, Status::default(), &mut packets);
    write_text_row([None], &mut packets);
    packets.packet(|out| ErrPacket::with_code(1317, "70100", "stop").encode(out));
    let mut scanner = ResponseScanner::new(ResponseKind::Results, EOF, EOF);
    assert_eq!(relay(&mut scanner, &bytes, 4).unwrap(), bytes);
    assert!(scanner.is_done());
    assert_eq!(
        scanner.answer().error,
        Some(ErrPacket::with_code(1317, "70100", "stop"))
    );
}

#[test]
fn cursors_end_after_their_columns() {
    for capabilities in [EOF, NO_EOF] {
        let mut bytes = Vec::new();
        let mut packets = PacketWriter::new(&mut bytes, 1);
        write_columns(
            &[Column::text("a")],
            capabilities,
            Status::CURSOR_EXISTS,
            &mut packets,
        );
        if capabilities == NO_EOF {
            End {
                status: Status::CURSOR_EXISTS,
                warnings: 0,
            }
            .write(capabilities, &mut packets);
        }
        for is_wanted in [true, false] {
            let mut scanner =
                ResponseScanner::new(ResponseKind::Results, capabilities, capabilities)
                    .with_cursor(is_wanted);
            relay(&mut scanner, &bytes, 6).unwrap();
            assert_eq!(scanner.is_done(), is_wanted || capabilities == NO_EOF);
            assert_eq!(scanner.answer().has_cursor, is_wanted);
        }
    }
}

#[test]
fn sequence_ids_are_shifted_once() {
    let bytes = two_results(EOF);
    for step in [1, 6, bytes.len()] {
        let mut scanner =
            ResponseScanner::new(ResponseKind::Results, EOF, EOF).with_sequence_shift(3);
        let sent = relay(&mut scanner, &bytes, step).unwrap();
        let mut at = 0;
        let mut expected = 4u8;
        while at < sent.len() {
            let header = Header::read(&sent[at..]).unwrap();
            assert_eq!(header.sequence, expected, "{step}");
            expected = expected.wrapping_add(1);
            at += HEADER_LEN + header.length;
        }
        assert_eq!(scanner.last_sequence(), Some(expected.wrapping_sub(1)));
    }
}

#[test]
fn one_packet_answers() {
    let simple: [(&[u8], ResponseKind); 3] = [
        (&[7, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0], ResponseKind::Simple),
        (&[5, 0, 0, 1, 0xfe, 0, 0, 2, 0], ResponseKind::Simple),
        (&[5, 0, 0, 1, 0xfe, 0, 0, 2, 0], ResponseKind::Rows),
    ];
    for (bytes, question) in simple {
        let mut scanner = ResponseScanner::new(question, EOF, EOF);
        assert_eq!(relay(&mut scanner, bytes, 1).unwrap(), bytes);
        assert!(scanner.is_done());
    }
}

#[test]
fn what_comes_behind_an_answer_is_left() {
    let mut bytes = [7, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 7, 0, 0, 2, 0];
    let scanned = ResponseScanner::new(ResponseKind::Results, NO_EOF, NO_EOF)
        .scan(&mut bytes)
        .unwrap();
    assert_eq!(
        scanned,
        Scanned {
            forward: 11,
            end: 16
        }
    );
}

#[test]
fn servers_that_break_the_protocol() {
    let cases: [(&[u8], ResponseKind); 5] = [
        // The path of a file that the client is to send.
        (b"\x0c\0\0\x01\xfb/etc/passwd", ResponseKind::Results),
        (&[0, 0, 0, 1], ResponseKind::Results),
        (&[1, 0, 0x20, 1, 0xfe, 0], ResponseKind::Simple),
        (&[1, 0, 0, 1, 3], ResponseKind::Prepare),
        (&[3, 0, 0, 1, 0, 0xfe, 1], ResponseKind::Simple),
    ];
    for (bytes, question) in cases {
        assert!(
            relay(
                &mut ResponseScanner::new(question, NO_EOF, NO_EOF),
                bytes,
                bytes.len()
            )
            .is_err(),
            "{bytes:?}"
        );
    }
}

const QUESTIONS: [ResponseKind; 4] = [
    ResponseKind::Results,
    ResponseKind::Prepare,
    ResponseKind::Rows,
    ResponseKind::Simple,
];

#[test]
fn an_empty_packet_is_an_error_whatever_follows_it() {
    for question in QUESTIONS {
        for bytes in [
            &[0, 0, 0, 1][..],
            &[0, 0, 0, 1, 1, 0, 0, 2, 0],
            &[0, 0, 0, 1, 0, 0, 0, 2],
            &[0, 0, 0, 1, 0xff],
        ] {
            for step in [1, bytes.len()] {
                assert!(
                    relay(&mut ResponseScanner::new(question, EOF, EOF), bytes, step).is_err(),
                    "{question:?} {bytes:?}"
                );
            }
        }
    }
}

#[test]
fn counts_and_states_that_lie_are_errors() {
    // No columns, in the long form of 0.
    assert!(
        relay(
            &mut ResponseScanner::new(ResponseKind::Results, EOF, EOF),
            &[3, 0, 0, 1, 0xfc, 0, 0, 1, 0, 0, 2, 1],
            12
        )
        .is_err()
    );
    // Session state that was not negotiated, after a text without a length. Stripping the state
    // would make the packet longer.
    let ok = b"\x0b\0\0\x01\0\0\0\x02\x40\0\0text";
    assert!(
        relay(
            &mut ResponseScanner::new(ResponseKind::Results, EOF, EOF),
            ok,
            ok.len()
        )
        .is_err()
    );
}

/// Payload prefixes that steer a response. Random bytes alone seldom get far.
const BEGINNINGS: [&[u8]; 16] = [
    b"",
    b"\0",
    b"\x01",
    b"\x02",
    b"\xfb",
    b"\xfc\0\0",
    b"\xfc\x01\0",
    b"\xfe",
    b"\xff\x10\x04#HY000",
    b"\0\0\0\x02\0\0\0",
    b"\0\0\0\x0a\0\0\0",
    b"\0\0\0\x02\x40\0\0",
    b"\xfe\0\0\x02\0",
    b"\xfe\0\0\x4a\0\0\0",
    b"\0\x07\0\0\0\x01\0\x01\0\0\0\0",
    b"\x03def\0\0\0\x01a",
];

#[test]
fn whatever_a_server_sends_in_whatever_pieces_is_an_answer_or_an_error() {
    bolero::check!()
        .with_type::<(u8, u8, Vec<(u8, Vec<u8>)>, Vec<u8>)>()
        .for_each(|(choice, step, packets, rest)| {
            let mut bytes = Vec::new();
            for (sequence, (beginning, more)) in (1..).zip(packets) {
                let more = if beginning & 16 == 0 { &[][..] } else { more };
                let payload = [BEGINNINGS[usize::from(beginning % 16)], more].concat();
                PacketWriter::new(&mut bytes, sequence).payload(&payload);
            }
            bytes.extend_from_slice(rest);
            let bit = |number: u8, capability: Capabilities| {
                if choice & 1 << number == 0 {
                    Capabilities::NONE
                } else {
                    capability
                }
            };
            let end = bit(4, Capabilities::DEPRECATE_EOF);
            let server = end | bit(5, Capabilities::SESSION_TRACK);
            let client = end | bit(6, Capabilities::SESSION_TRACK);
            let mut scanner = ResponseScanner::new(
                QUESTIONS[usize::from(choice & 15) % QUESTIONS.len()],
                server,
                client,
            )
            .with_statement(7);
            if choice & 128 != 0 {
                scanner = scanner.with_sequence_shift(3);
            }
            let mut kept = Vec::new();
            for piece in bytes.chunks(usize::from(*step).max(1)) {
                kept.extend_from_slice(piece);
                let Ok(scanned) = scanner.scan(&mut kept) else {
                    return;
                };
                assert!(scanned.forward <= scanned.end && scanned.end <= kept.len());
                kept.truncate(scanned.end);
                kept.drain(..scanned.forward);
            }
        });
}
