//! The numbers of frames, and of the packets in them.
//!
//! Frames count from 0 with each command, through both directions, and peers check that. The ids of
//! the packets inside are not those of a plain connection: whenever a server or a client flushes,
//! it goes on with the number of the next frame (`net_flush` in `net_serv.cc`). So the dialogue is
//! followed just far enough to tell where a command or an answer begins.

use std::collections::VecDeque;

use super::Role;
use crate::mysql::Status;
use crate::mysql::command::has_no_response;
use crate::mysql::packet::{HEADER_LEN, Header};
use crate::mysql::reader::Reader;

/// Payload bytes of an OK up to the end of its status.
const HEAD_LEN: usize = 21;
/// Unanswered requests that are remembered. Answers to further ones are numbered as if each packet
/// of the request had been one frame.
const MAX_TURNS: usize = 256;

/// The beginning of a packet.
pub(super) struct PacketHead {
    pub(super) header: Header,
    /// It is a further part of the packet before it.
    is_part: bool,
    first: Option<u8>,
    /// If it is an OK or EOF, another result follows.
    tells_of_more: bool,
}

impl PacketHead {
    /// `None` = more bytes are needed.
    pub(super) fn read(bytes: &[u8], is_part: bool) -> Option<Self> {
        let header = Header::read(bytes)?;
        let payload = bytes.get(HEADER_LEN..HEADER_LEN + header.length.min(HEAD_LEN))?;
        Some(Self {
            header,
            is_part,
            first: payload.first().copied(),
            tells_of_more: status(payload).is_some_and(|it| it.contains(Status::MORE_RESULTS)),
        })
    }
}

fn status(payload: &[u8]) -> Option<Status> {
    match *payload {
        [0xfe, _, _, low, high] => Some(Status(u16::from_le_bytes([low, high]))),
        [0 | 0xfe, ref rest @ ..] => {
            let mut reader = Reader::new(rest);
            reader.lenenc("affected rows").ok()?;
            reader.lenenc("insert id").ok()?;
            reader.u16("status").ok().map(Status)
        }
        _ => None,
    }
}

/// The numbers with which one side goes on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    frame: u8,
    /// As on a plain connection.
    packet: u8,
}

/// What the client is sending.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Request {
    /// A command, a reply in a change of user, or the end of a file.
    #[default]
    Answered,
    /// A command without an answer.
    Unanswered,
    /// A piece of a file.
    File,
}

/// What the server has sent last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Answer {
    /// Nothing yet.
    Start,
    /// The end of a result behind which another comes.
    BetweenResults,
    FileRequest,
    #[default]
    Other,
}

#[derive(Debug, Default)]
pub(super) struct Numbering {
    request: Request,
    next_request: Turn,
    answer: Answer,
    next_answer: Turn,
    /// The id that the next packet of our answer has in its frame.
    framed: u8,
    /// How the answers will begin that have not begun yet.
    turns: VecDeque<Turn>,
    /// Nothing was answered since the first of `turns` was asked. It tells a new answer from an old
    /// one whose numbers have wrapped.
    is_due: bool,
}

fn take(number: &mut u8) -> u8 {
    std::mem::replace(number, number.wrapping_add(1))
}

impl Numbering {
    /// The number of the frame that we send now.
    pub(super) fn take_frame(&mut self, role: Role) -> u8 {
        take(match role {
            Role::Client => &mut self.next_request.frame,
            Role::Server => &mut self.next_answer.frame,
        })
    }

    pub(super) fn on_request_frame(&mut self, frame: u8) {
        self.next_request.frame = frame.wrapping_add(1);
    }

    pub(super) fn on_refused_frame(&mut self, frame: u8) {
        self.next_answer.frame = frame.wrapping_add(1);
        self.framed = self.next_answer.frame;
    }

    /// A packet of the client, which came in `frame` or is sent by us. Returns its plain id.
    pub(super) fn on_request(&mut self, head: &PacketHead, frame: Option<u8>) -> u8 {
        if !head.is_part {
            if self.request != Request::File {
                self.begin_request(head, frame);
            }
            if self.request == Request::File && head.header.length == 0 {
                self.request = Request::Answered;
            }
        }
        take(&mut self.next_request.packet)
    }

    fn begin_request(&mut self, head: &PacketHead, frame: Option<u8>) {
        let (sequence, next) = (head.header.sequence, self.next_answer);
        let follows = frame.map_or(sequence == next.packet, |frame| frame == next.frame);
        let (request, turn) = if self.answer == Answer::FileRequest && follows {
            self.answer = Answer::Other;
            (Request::File, next)
        } else if sequence != 0 && frame != Some(0) {
            (Request::Answered, next)
        } else if head.first.is_some_and(has_no_response) {
            (Request::Unanswered, Turn::default())
        } else {
            (Request::Answered, Turn::default())
        };
        self.request = request;
        self.next_request.packet = turn.packet;
        if frame.is_none() {
            self.next_request.frame = turn.frame;
        }
    }

    /// Whether the client's current packet is the last of its request.
    pub(super) fn ends_request(&self) -> bool {
        self.request != Request::File
    }

    /// The last frame of a request has passed.
    pub(super) fn end_request(&mut self) {
        if self.request == Request::Answered && self.turns.len() < MAX_TURNS {
            self.is_due |= self.turns.is_empty();
            self.turns.push_back(self.next_request);
        }
    }

    /// If `number` begins an answer, its turn. `of` picks the kind of number that it is.
    fn turn(&mut self, number: u8, of: fn(&Turn) -> u8) -> Option<Turn> {
        let is_due = std::mem::take(&mut self.is_due);
        let goes_on = number == of(&self.next_answer);
        if self.turns.front().is_some_and(|turn| of(turn) == number) && (is_due || !goes_on) {
            return self.turns.pop_front();
        }
        (!goes_on).then(|| {
            self.turns.pop_front();
            Turn {
                frame: number,
                packet: number,
            }
        })
    }

    /// The turn of the answer that begins with a packet of ours, if one does.
    pub(super) fn turn_of_packet(&mut self, sequence: u8) -> Option<Turn> {
        self.turn(sequence, |turn| turn.packet)
    }

    pub(super) fn begin_answer(&mut self, turn: Turn) {
        (self.next_answer, self.framed, self.answer) = (turn, turn.frame, Answer::Start);
    }

    /// A frame of the server. `may_begin` = no packet is half read.
    pub(super) fn on_answer_frame(&mut self, frame: u8, may_begin: bool) {
        if may_begin && let Some(turn) = self.turn(frame, |turn| turn.frame) {
            self.begin_answer(turn);
        }
        self.next_answer.frame = frame.wrapping_add(1);
    }

    /// The id of our next packet in its frame. Servers flush behind each result, and the drivers
    /// that check ids expect the frame's number there if the packet is the frame's first.
    pub(super) fn framed_sequence(&mut self, leads_frame: bool) -> u8 {
        if leads_frame && self.answer == Answer::BetweenResults {
            self.framed = self.next_answer.frame;
        }
        take(&mut self.framed)
    }

    /// A packet of the server. Returns its plain id.
    pub(super) fn on_answer(&mut self, head: &PacketHead) -> u8 {
        let begins_result = matches!(self.answer, Answer::Start | Answer::BetweenResults);
        self.answer = match head.first.filter(|_| !head.is_part) {
            Some(0xfb) if begins_result => Answer::FileRequest,
            Some(0) if begins_result && head.tells_of_more => Answer::BetweenResults,
            Some(0xfe) if head.tells_of_more => Answer::BetweenResults,
            _ => Answer::Other,
        };
        take(&mut self.next_answer.packet)
    }
}
