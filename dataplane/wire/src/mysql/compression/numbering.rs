//! The numbers of frames, and of the packets in them.
//!
//! Frames count from 0 with each command, through both directions, and peers check that. The
//! packets inside have other ids than on a plain connection: after each flush, a server or client
//! continues with the number of the next frame (`net_flush` in `net_serv.cc`). So the dialogue is
//! followed just far enough to tell where a command or an answer begins.

use std::collections::VecDeque;

use super::Role;
use crate::mysql::Status;
use crate::mysql::command::has_no_response;
use crate::mysql::packet::{HEADER_LEN, Header};
use crate::mysql::reader::Reader;

/// Payload bytes of an OK up to the end of its status.
const HEAD_LEN: usize = 21;
/// The most unanswered requests that are remembered. Responses to further requests are numbered as
/// if each packet of the request had been one frame.
const MAX_TURNS: usize = 256;

/// The beginning of a packet.
pub(super) struct PacketHead {
    pub(super) header: Header,
    /// The packet continues the previous packet.
    is_part: bool,
    first: Option<u8>,
    /// The packet, taken as an OK or EOF, says that another result follows.
    tells_of_more: bool,
}

impl PacketHead {
    /// Reads the start of a packet; `None` if more bytes are needed.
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

/// The frame and packet numbers with which one side continues.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    frame: u8,
    /// The sequence id on an uncompressed connection.
    packet: u8,
}

/// The kind of request that the client is sending.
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

/// The kind of packet that the server has sent last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Answer {
    /// Nothing yet.
    Start,
    /// The end of a result that another result follows.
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
    /// The id that the next packet of the node's response has in its frame.
    framed: u8,
    /// The first numbers of the responses that have not begun yet.
    turns: VecDeque<Turn>,
    /// No response has come since the first request in `turns`. This distinguishes a new response
    /// from an old one whose numbers have wrapped.
    is_due: bool,
}

fn take(number: &mut u8) -> u8 {
    std::mem::replace(number, number.wrapping_add(1))
}

impl Numbering {
    /// The number of the frame that the node sends now.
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

    /// Notes a request's packet, which arrived in `frame` or is sent by the node. Returns its plain
    /// id.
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
        let sequence = head.header.sequence;
        let next = self.next_answer;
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

    /// Notes that the last frame of a request has passed.
    pub(super) fn end_request(&mut self) {
        if self.request == Request::Answered && self.turns.len() < MAX_TURNS {
            self.is_due |= self.turns.is_empty();
            self.turns.push_back(self.next_request);
        }
    }

    /// The turn of the response that `number` begins, if any. `of` selects the frame or packet
    /// number to compare.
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

    /// The turn of the response that the node's packet `sequence` begins, if any.
    pub(super) fn turn_of_packet(&mut self, sequence: u8) -> Option<Turn> {
        self.turn(sequence, |turn| turn.packet)
    }

    pub(super) fn begin_answer(&mut self, turn: Turn) {
        (self.next_answer, self.framed, self.answer) = (turn, turn.frame, Answer::Start);
    }

    /// Notes a frame from the server. `may_begin` is true if no packet is half read.
    pub(super) fn on_answer_frame(&mut self, frame: u8, may_begin: bool) {
        if may_begin && let Some(turn) = self.turn(frame, |turn| turn.frame) {
            self.begin_answer(turn);
        }
        self.next_answer.frame = frame.wrapping_add(1);
    }

    /// The id of the node's next packet in its frame. Servers flush after each result, so drivers
    /// that check ids expect the frame's number in a frame's first packet.
    pub(super) fn framed_sequence(&mut self, leads_frame: bool) -> u8 {
        if leads_frame && self.answer == Answer::BetweenResults {
            self.framed = self.next_answer.frame;
        }
        take(&mut self.framed)
    }

    /// Notes a response's packet, and returns its plain id.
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
