use super::*;

const BOTH: [Algorithm; 2] = [Algorithm::Zlib, Algorithm::Zstd];
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const OK_BEFORE_MORE: &[u8] = &[0, 0, 0, 10, 0, 0, 0];

fn packets(sequence: u8, payloads: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = PacketWriter::new(&mut bytes, sequence);
    payloads.iter().for_each(|payload| writer.payload(payload));
    bytes
}

fn frame(sequence: u8, declared: usize, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let header = Header { length, sequence }.bytes();
    [&header, &declared.to_le_bytes()[..3], body].concat()
}

/// The number of each frame, with its body.
fn split(mut bytes: &[u8]) -> Vec<(u8, &[u8])> {
    let mut frames = Vec::new();
    while let Some(header) = Header::read(bytes) {
        let (body, rest) = bytes[FRAME_HEADER_LEN..].split_at(header.length);
        frames.push((header.sequence, body));
        bytes = rest;
    }
    frames
}

fn encode(frames: &mut Frames, plain: &[u8], step: usize) -> Vec<u8> {
    let mut out = Vec::new();
    for piece in plain.chunks(step) {
        frames.encode(piece, &mut out);
    }
    out
}

fn decode(frames: &mut Frames, mut arrived: &[u8]) -> Result<Vec<u8>, WireError> {
    let mut plain = Vec::new();
    while let used @ 1.. = frames.decode(arrived, &mut plain)? {
        arrived = &arrived[used..];
    }
    Ok(plain)
}

/// Two ends, and the check that a server or a strict client makes of the frames' numbers.
struct Pair {
    client: Frames,
    server: Frames,
    next_frame: u8,
    step: usize,
}

impl Pair {
    fn new(algorithm: Algorithm, level: u32, step: usize) -> Self {
        Self {
            client: Frames::new(Role::Client, algorithm, level),
            server: Frames::new(Role::Server, algorithm, level),
            next_frame: 0,
            step,
        }
    }

    fn pass(&mut self, sender: Role, plain: &[u8]) {
        let (from, to) = match sender {
            Role::Client => (&mut self.client, &mut self.server),
            Role::Server => (&mut self.server, &mut self.client),
        };
        let sent = encode(from, plain, self.step);
        for (number, _) in split(&sent) {
            assert_eq!(number, self.next_frame);
            self.next_frame = number.wrapping_add(1);
        }
        assert!(decode(to, &sent).unwrap() == plain);
    }

    fn command(&mut self, payload: &[u8]) {
        self.next_frame = 0;
        self.pass(Role::Client, &packets(0, &[payload]));
    }
}

#[test]
fn any_dialogue_arrives_as_it_was_sent_however_it_is_cut() {
    type Round = (u8, u8, u16);
    let check = bolero::check!().with_type::<(bool, u8, Vec<Round>)>();
    check.for_each(|(is_zstd, step, rounds)| {
        let step = usize::from(*step) * 7 + 1;
        let mut pair = Pair::new(BOTH[usize::from(*is_zstd)], u32::from(step > 1500), step);
        for &(kind, size, count) in rounds.iter().take(6) {
            let row = vec![kind; usize::from(size) + 1];
            let rows = vec![&row[..]; usize::from(count) % 520];
            if kind % 3 == 0 {
                pair.command(&[0x19, 1, 0, 0, 0]);
            }
            pair.command(&[&[3], &row[..]].concat());
            if kind % 2 == 0 {
                let answer = [&[&[1][..], b"def"], &rows[..]].concat();
                pair.pass(Role::Server, &packets(1, &answer));
            } else {
                pair.pass(Role::Server, &packets(1, &[OK_BEFORE_MORE, b"\xfbfile"]));
                pair.pass(Role::Client, &packets(3, &[&rows[..], &[b""]].concat()));
                pair.pass(Role::Server, &packets((rows.len() + 4) as u8, &[OK]));
            }
        }
    });
}

#[test]
fn a_command_behind_an_answer_whose_numbers_have_wrapped_is_answered_anew() {
    for count in 254..=258 {
        let mut pair = Pair::new(Algorithm::Zlib, 0, 5);
        for _ in 0..2 {
            pair.command(b"\x03x");
            pair.pass(Role::Server, &packets(1, &vec![&b"r"[..]; count]));
        }
    }
}

#[test]
fn packets_of_several_parts_pass() {
    let mut pair = Pair::new(Algorithm::Zstd, 0, usize::MAX);
    let payload = vec![3; MAX_PART];
    pair.command(&payload);
    pair.pass(Role::Server, &packets(2, &[&[1], &payload, OK]));
}

#[test]
fn a_long_row_is_not_spread_over_frames() {
    let mut pair = Pair::new(Algorithm::Zlib, 0, 1000);
    pair.command(b"\x03x");
    let row = packets(1, &[&vec![7; 3 * FRAME_SIZE]]);
    assert!(split(&encode(&mut pair.server, &row, 1000)) == [(1, &row[..])]);
}

#[test]
fn commands_that_are_sent_together_get_a_frame_and_an_answer_each() {
    let mut pair = Pair::new(Algorithm::Zlib, 3, usize::MAX);
    let commands = [b"\x03a", b"\x19b", b"\x03c"].map(|payload| packets(0, &[payload]));
    let answers = [packets(1, &[OK]), packets(1, &[OK])].concat();
    let numbers = |bytes| -> Vec<u8> { split(bytes).iter().map(|frame| frame.0).collect() };
    let sent = encode(&mut pair.client, &commands.concat(), usize::MAX);
    assert_eq!(decode(&mut pair.server, &sent).unwrap(), commands.concat());
    let answered = encode(&mut pair.server, &answers, usize::MAX);
    assert_eq!(decode(&mut pair.client, &answered).unwrap(), answers);
    assert_eq!(
        [numbers(&sent), numbers(&answered)],
        [&[0, 0, 0][..], &[1, 1]]
    );
}

#[test]
fn ids_in_frames_jump_behind_a_result_as_those_of_a_server_do() {
    let mut pair = Pair::new(Algorithm::Zlib, 0, usize::MAX);
    pair.command(b"\x03x");
    let first = packets(1, &[&[1], b"def", b"\x01r", b"\xfe\0\0\x0a\0"]);
    let mut sent = encode(&mut pair.server, &first, usize::MAX);
    sent.extend(encode(&mut pair.server, &packets(5, &[OK]), usize::MAX));
    assert_eq!(split(&sent), [(1, &first[..]), (2, &packets(2, &[OK])[..])]);
    let plain = [first, packets(5, &[OK])].concat();
    assert_eq!(decode(&mut pair.client, &sent).unwrap(), plain);
}

#[test]
fn lengths_that_lie_are_refused_and_nothing_of_the_frame_passes() {
    let plain = packets(0, &[&[3; 500]]);
    for algorithm in BOTH {
        let sent = encode(&mut Frames::new(Role::Client, algorithm, 3), &plain, 999);
        let body = &sent[FRAME_HEADER_LEN..];
        let length = plain.len();
        assert!(body.len() < 50);
        for lie in [
            frame(0, length + 1, body),
            frame(0, length - 1, body),
            frame(0, MAX_PART, body),
            frame(0, length, &body[..body.len() - 1]),
            frame(0, length, &[body, b"x"].concat()),
            frame(0, length, &plain),
            frame(0, length, b""),
        ] {
            let mut server = Frames::new(Role::Server, algorithm, 0);
            let mut out = Vec::new();
            let error = server.decode(&lie, &mut out).unwrap_err();
            assert!(out.is_empty());
            server.refuse(error, &mut out);
            let [(1, told)] = split(&out)[..] else {
                panic!("{out:?}");
            };
            assert_eq!(ErrPacket::decode(&told[HEADER_LEN..]).unwrap().code, 1157);
        }
        let mut server = Frames::new(Role::Server, algorithm, 3);
        for end in 0..sent.len() {
            assert_eq!(server.decode(&sent[..end], &mut Vec::new()), Ok(0));
        }
        assert_eq!(decode(&mut server, &sent).unwrap(), plain);
    }
}

#[test]
fn no_frame_gives_more_than_it_declares() {
    let check = bolero::check!().with_type::<(bool, bool, Vec<(u8, u8, Vec<u8>)>)>();
    check.for_each(|(is_zstd, is_server, frames)| {
        let role = [Role::Client, Role::Server][usize::from(*is_server)];
        let mut end = Frames::new(role, BOTH[usize::from(*is_zstd)], 1);
        let mut plain = Vec::new();
        let mut most = 0;
        for (number, declared, body) in frames {
            let declared = usize::from(declared.saturating_sub(200));
            let _ = end.decode(&frame(*number, declared, body), &mut plain);
            end.encode(body, &mut Vec::new());
            most += if declared == 0 { body.len() } else { declared };
            assert!(plain.len() <= most);
        }
    });
}
