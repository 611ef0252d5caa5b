//! MySQL's compressed protocol as a codec of a [`Link`], for client and server connections alike.

use std::io;

use quorumsql_io::{Codec, Endpoint, Link};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::compression::{Algorithm, Frames, Role};

struct Compression {
    frames: Frames,
    peer: Endpoint,
}

/// Turns compression on if the negotiated `capabilities` include it. Call it right after the login.
pub fn start(link: &mut Link, role: Role, capabilities: Capabilities, level: u32) {
    if let Some(algorithm) = Algorithm::of(capabilities) {
        let frames = Frames::new(role, algorithm, level);
        let peer = *link.peer_addr();
        link.start_codec(Box::new(Compression { frames, peer }));
    }
}

impl Codec for Compression {
    fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        self.frames.encode(plain, out);
    }

    fn decode(
        &mut self,
        arrived: &[u8],
        plain: &mut Vec<u8>,
        last_words: &mut Vec<u8>,
    ) -> io::Result<usize> {
        self.frames.decode(arrived, plain).map_err(|error| {
            tracing::warn!(peer = %self.peer, "connection is closed: {error}");
            self.frames.refuse(error, last_words);
            io::Error::new(io::ErrorKind::InvalidData, error)
        })
    }
}
