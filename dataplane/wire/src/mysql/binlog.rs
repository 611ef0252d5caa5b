//! The packets after COM_BINLOG_DUMP, as far as a relay needs to understand them. Events are never
//! decoded.

use super::packet::{HEADER_LEN, Header};
use super::reader::WireError;

/// COM_BINLOG_DUMP.
pub const DUMP: u8 = 0x12;
/// COM_REGISTER_SLAVE.
pub const REGISTER_REPLICA: u8 = 0x15;
/// COM_BINLOG_DUMP_GTID.
pub const DUMP_GTID: u8 = 0x1e;

/// The first byte of an acknowledgement, and of each event for a semi-synchronous replica.
const SEMI_SYNC: u8 = 0xef;
/// An acknowledgement has a position and a file name of at most 512 bytes.
const MAX_ACK: usize = 1024;

/// The progress of a binlog dump.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dump {
    /// The bytes of the server's current packet that have not arrived yet.
    rest: usize,
    /// Another part of the current packet follows.
    continued: bool,
    next_sequence: u8,
    is_semi_sync: bool,
    is_over: bool,
}

impl Dump {
    /// Starts a dump whose first packet has the id `sequence`.
    #[must_use]
    pub const fn new(sequence: u8) -> Self {
        Self {
            rest: 0,
            continued: false,
            next_sequence: sequence,
            is_semi_sync: false,
            is_over: false,
        }
    }

    /// Whether only a part of the server's last packet has come.
    #[must_use]
    pub const fn is_within(&self) -> bool {
        self.rest > 0 || self.continued
    }

    /// Whether the server has ended the dump with EOF or ERR.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.is_over
    }

    /// The sequence id that the client expects next.
    #[must_use]
    pub const fn next_sequence(&self) -> u8 {
        self.next_sequence
    }

    /// Scans bytes from the server, and returns how many may be forwarded. The caller must pass the
    /// rest again.
    pub fn on_server(&mut self, bytes: &[u8]) -> usize {
        self.follow(bytes, true)
    }

    /// Like [`Self::on_server`], but stops at the end of the current packet.
    pub fn finish_packet(&mut self, bytes: &[u8]) -> usize {
        self.follow(bytes, false)
    }

    fn follow(&mut self, bytes: &[u8], begins_packets: bool) -> usize {
        let mut at = 0;
        loop {
            let step = self.rest.min(bytes.len() - at);
            (at, self.rest) = (at + step, self.rest - step);
            let header = Header::read(&bytes[at..]).filter(|_| self.continued || begins_packets);
            let Some(header) = header else { return at };
            let payload = at + HEADER_LEN;
            let Some(start) = bytes.get(payload..payload + header.length.min(3)) else {
                return at;
            };
            self.next_sequence = header.sequence.wrapping_add(1);
            match start {
                _ if self.continued => {}
                [0xfe | 0xff, ..] => self.is_over = true,
                // Both sides restart their sequence ids after an event that asks for an
                // acknowledgement.
                [0, SEMI_SYNC, 1] if self.is_semi_sync => self.next_sequence = 1,
                _ => {}
            }
            (self.rest, self.continued) = (HEADER_LEN + header.length, header.continues());
        }
    }

    /// The length of the acknowledgement at the start of a client's bytes; `None` if it is
    /// incomplete.
    ///
    /// # Errors
    ///
    /// The bytes are not an acknowledgement. A server that has refused the dump would run them as a
    /// command.
    pub fn acknowledgement(&mut self, bytes: &[u8]) -> Result<Option<usize>, WireError> {
        let Some(header) = Header::read(bytes) else {
            return Ok(None);
        };
        let is_other = bytes.get(HEADER_LEN).is_some_and(|byte| *byte != SEMI_SYNC);
        if is_other || !(1..=MAX_ACK).contains(&header.length) {
            return Err(WireError::Malformed("a command during a binlog dump"));
        }
        let size = Some(HEADER_LEN + header.length).filter(|size| *size <= bytes.len());
        self.is_semi_sync |= size.is_some();
        Ok(size)
    }
}

#[cfg(test)]
mod tests {
    use super::super::PacketWriter;
    use super::super::packet::MAX_PART;
    use super::*;

    fn packets(payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = PacketWriter::new(&mut bytes, 1);
        payloads.iter().for_each(|payload| writer.payload(payload));
        bytes
    }

    #[test]
    fn an_event_of_several_parts_is_finished_and_no_other_begun() {
        let bytes = packets(&[[vec![0], vec![0xff; MAX_PART + 2]].concat(), vec![0; 20]]);
        let mut dump = Dump::new(1);
        assert_eq!(dump.on_server(&bytes[..100]), 100);
        assert_eq!(dump.finish_packet(&bytes[100..]), bytes.len() - 100 - 24);
        assert!(!dump.is_within() && !dump.is_over() && dump.next_sequence() == 3);
    }

    #[test]
    fn it_does_not_matter_how_bytes_arrive() {
        bolero::check!()
            .with_type::<(Vec<Vec<u8>>, u8)>()
            .for_each(|(payloads, piece)| {
                let bytes = packets(payloads);
                let piece = usize::from(*piece) + 1;
                let mut whole = Dump::new(1);
                let mut cut = Dump::new(1);
                let mut at = 0;
                assert_eq!(whole.on_server(&bytes), bytes.len());
                for end in (piece..bytes.len()).step_by(piece).chain([bytes.len()]) {
                    at += cut.on_server(&bytes[at..end]);
                }
                assert_eq!((cut, at, cut.is_within()), (whole, bytes.len(), false));
            });
    }

    #[test]
    fn nothing_but_an_acknowledgement_passes() {
        bolero::check!()
            .with_type::<(Vec<u8>, bool)>()
            .for_each(|(bytes, is_framed)| {
                let framed = packets(std::slice::from_ref(bytes));
                let bytes = if *is_framed { &framed } else { bytes };
                if let Ok(Some(size)) = Dump::new(1).acknowledgement(bytes) {
                    assert!(bytes[HEADER_LEN] == SEMI_SYNC && (5..=bytes.len()).contains(&size));
                }
            });
        let ack = packets(&[vec![SEMI_SYNC; 20]]);
        assert!(matches!(Dump::new(1).acknowledgement(&ack), Ok(Some(24))));
        assert!(matches!(Dump::new(1).acknowledgement(&ack[..9]), Ok(None)));
    }
}
