//! A client's file for `LOAD DATA LOCAL`: packets of any size, ended by an empty packet.

use super::packet::{HEADER_LEN, Header};
use super::reader::WireError;

/// Follows one file by packet header.
#[derive(Debug)]
pub struct UploadScanner {
    /// The id that the client must give its next packet.
    sequence: u8,
    /// The offset of the client's sequence ids from the server's.
    shift: u8,
    /// Payload bytes of the current packet that have not passed yet.
    left: usize,
    /// The current packet is full, so a following empty packet is only its last part.
    continues: bool,
    is_done: bool,
}

impl UploadScanner {
    /// Starts after the server's request, which the client got with the sequence id `request`.
    #[must_use]
    pub const fn new(request: u8, shift: u8) -> Self {
        Self {
            sequence: request.wrapping_add(1),
            shift,
            left: 0,
            continues: false,
            is_done: false,
        }
    }

    /// Whether the file has ended.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// The id of the client's last packet.
    #[must_use]
    pub const fn last_sequence(&self) -> u8 {
        self.sequence.wrapping_sub(1)
    }

    /// Returns how many of `bytes` go to the server, and gives them the server's sequence ids. The
    /// rest is half a header, or follows the file.
    ///
    /// # Errors
    ///
    /// A packet is out of order, for example a command that the client has pipelined.
    pub fn scan(&mut self, bytes: &mut [u8]) -> Result<usize, WireError> {
        let mut at = 0;
        loop {
            let step = self.left.min(bytes.len() - at);
            at += step;
            self.left -= step;
            let Some(header) = Header::read(&bytes[at..]).filter(|_| !self.is_done) else {
                return Ok(at);
            };
            if header.sequence != self.sequence {
                return Err(WireError::Sequence);
            }
            bytes[at + 3] = header.sequence.wrapping_sub(self.shift);
            self.sequence = self.sequence.wrapping_add(1);
            self.is_done = header.length == 0 && !self.continues;
            (self.left, self.continues) = (header.length, header.continues());
            at += HEADER_LEN;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mysql::PacketWriter;
    use crate::mysql::packet::MAX_PART;

    fn file(sequence: u8, sizes: &[usize]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut packets = PacketWriter::new(&mut bytes, sequence);
        for size in sizes.iter().chain(&[0]) {
            packets.payload(&vec![0; *size]);
        }
        bytes
    }

    #[test]
    fn a_file_ends_with_its_empty_packet_however_it_is_cut() {
        let check = bolero::check!().with_type::<(u8, u8, u8, Vec<u8>)>();
        check.for_each(|(request, shift, step, sizes)| {
            let sizes: Vec<_> = sizes.iter().map(|size| usize::from(*size) + 1).collect();
            let first = request.wrapping_add(1);
            let sent = [&file(first, &sizes)[..], b"\x01\0\0\0\x0e"].concat();
            let mut scanner = UploadScanner::new(*request, *shift);
            let mut kept = Vec::new();
            let mut passed = Vec::new();
            for piece in sent.chunks(usize::from(*step) + 1) {
                kept.extend_from_slice(piece);
                let count = scanner.scan(&mut kept).unwrap();
                passed.extend(kept.drain(..count));
            }
            assert!(scanner.is_done() && kept.len() == 5);
            assert_eq!(passed, file(first.wrapping_sub(*shift), &sizes));
        });
    }

    #[test]
    fn the_empty_part_of_a_full_packet_is_not_the_end() {
        let mut bytes = file(2, &[MAX_PART, 1]);
        assert_eq!(UploadScanner::new(1, 0).scan(&mut bytes), Ok(bytes.len()));
    }

    #[test]
    fn a_command_is_no_part_of_a_file() {
        let scanned = UploadScanner::new(1, 0).scan(&mut [1, 0, 0, 0, 0x0e]);
        assert_eq!(scanned, Err(WireError::Sequence));
    }
}
