//! The bytes of an answer that its client does not get, or not yet.

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frame;

use crate::frontend::pgsql::attached::AttachedServer;

/// The most bytes of an answer that are withheld for its notices.
const MAX_WITHHELD: usize = 64 * 1024;

#[derive(Default)]
pub(crate) struct Withheld {
    /// The start of a reader's answer, which the client gets only once the reader cannot refuse any
    /// more.
    notices: Vec<u8>,
    tail: Tail,
}

/// What becomes of the rest of a message that has arrived only in part.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Tail {
    #[default]
    Passed,
    /// The message's start was replaced or hidden.
    Hidden,
}

impl Withheld {
    #[inline]
    pub(crate) fn tail(&self) -> Tail {
        self.tail
    }

    #[inline]
    pub(crate) fn set_tail(&mut self, tail: Tail) {
        self.tail = tail;
    }

    /// Withholds the bytes for the client, which are `edited` and then `rest`, if a reader has sent
    /// notices and may yet refuse the request. Otherwise puts what was withheld in front of `edited`.
    #[inline]
    pub(crate) fn withhold(
        &mut self,
        may_be_refused: bool,
        edited: &mut Vec<u8>,
        rest: &[u8],
    ) -> bool {
        let size = self.notices.len() + edited.len() + rest.len();
        let withholds = may_be_refused
            && size <= MAX_WITHHELD
            && are_only_notices([&self.notices, edited, rest]);
        if withholds {
            self.notices.append(edited);
            self.notices.extend_from_slice(rest);
        } else if !self.notices.is_empty() {
            edited.splice(..0, std::mem::take(&mut self.notices));
        }
        withholds
    }
}

/// Whether a reader may yet refuse the request in flight, without the client noticing.
#[inline]
pub(crate) fn may_be_refused(server: &AttachedServer) -> bool {
    // Before its Sync, a client may wait for these very messages.
    let is_sent_whole = !server.conn.due.is_empty() && !server.conn.due.awaits_sync();
    is_sent_whole && server.exchange.is_repeatable() && server.request.route.read().may_rerun
}

/// Whether these `parts` of an answer have a notice, and otherwise only what comes before the rows.
fn are_only_notices(parts: [&[u8]; 3]) -> bool {
    let mut has_notice = false;
    for mut rest in parts {
        while !rest.is_empty() {
            let Ok(Some(message)) = frame::decode(rest, MAX_WITHHELD) else {
                return false;
            };
            match message.tag {
                tag::NOTICE => has_notice = true,
                tag::PARSE_COMPLETE
                | tag::BIND_COMPLETE
                | tag::PARAMETER_DESCRIPTION
                | tag::ROW_DESCRIPTION
                | tag::NO_DATA => {}
                _ => return false,
            }
            rest = &rest[message.size()..];
        }
    }
    has_notice
}
