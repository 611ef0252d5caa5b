//! Servers whose answers break the protocol.

use quorumsql_wire::mysql::PacketWriter;

use super::*;

/// Answers to `SELECT 1` that no server gives.
const HOSTILE: &[(&str, Act)] = &[
    (
        "a request for a file of the client",
        Act::Payloads(&[b"\xfb/etc/passwd"]),
    ),
    ("an answer behind the answer", Act::Payloads(&[OK, OK])),
    (
        "a part of one behind the answer",
        Act::Bytes(b"\x07\0\0\x01\0\0\0\x02\0\0\0\x07\0\0"),
    ),
    ("an empty packet", Act::Payloads(&[b""])),
    (
        "a column count without end",
        Act::Payloads(&[
            b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f",
            b"\xff\x15\x04#HY000no",
        ]),
    ),
    ("half a column count", Act::Payloads(&[b"\xfe\xff"])),
    ("an OK of 16 MB", Act::Bytes(b"\xff\xff\xff\x01\0\0\0")),
    ("an error of two bytes", Act::Payloads(&[b"\xff\x15"])),
    (
        "a request to log in again",
        Act::Payloads(&[b"\xfemysql_clear_password\0"]),
    ),
];

#[test]
fn what_a_hostile_server_says_reaches_nobody_else() {
    block_on(async {
        for &(name, act) in HOSTILE {
            let fake = Fake::start();
            let proxy = in_front_of(&fake, 1);
            let mut victim = client_of(&proxy).await;
            let mut other = client_of(&proxy).await;
            fake.script(At::Command("Q:SELECT 1"), act, 1);
            let answer: Result<Option<u32>, _> = victim.query_first("SELECT 1").await;
            assert!(!matches!(answer, Ok(Some(_))), "{name}: {answer:?}");
            assert_eq!(text(&mut other, "SELECT 1").await, "1", "{name}");
            assert_eq!(
                fake.connections(),
                2,
                "{name}: the hostile connection is not used again"
            );
        }
    });
}

/// The client has a part of the row, and the rest comes together with nonsense: no error of ours may follow in its place.
#[test]
fn nonsense_behind_half_a_row_ends_the_session() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    let mut answer = Vec::new();
    let mut packets = PacketWriter::new(&mut answer, 1);
    [&[1][..], b"def", b"\xfe\0\0\x02\0", &[b'x'; 100_000]]
        .iter()
        .for_each(|payload| packets.payload(payload));
    answer.extend_from_slice(&[0, 0, 0, 5]);
    fake.script(At::Command("Q:SELECT 1"), Act::Bytes(answer.leak()), 1);
    let mut client = Client::log_in(proxy.port, PLAIN);
    client.query("SELECT 1");
    client.until_eof();
    client.closed();
}
