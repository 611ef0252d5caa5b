//! MySQL's part of [pipelining](crate::pool::pipelining).

use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::mysql::{Capabilities, ResponseScanner, Status};

use super::call::BrokenBackend;
use super::{Backend, Leftovers};
use crate::pool::pipelining::AnswerEnd;

/// Finds the end of an answer from a server with these `capabilities`.
#[inline]
pub(super) fn find_answer(capabilities: Capabilities, input: &mut [u8]) -> AnswerEnd {
    let mut scanner = ResponseScanner::new(ResponseKind::Results, capabilities, capabilities);
    // The scan changes only reports of session state. Their answer is discarded, and its connection
    // is closed.
    let length = match scanner.scan(input) {
        Ok(scanned) if scanned.end < input.len() => return AnswerEnd::Malformed,
        Ok(scanned) if scanner.is_done() => scanned.forward,
        Ok(_) => return AnswerEnd::Missing,
        Err(_) => return AnswerEnd::Malformed,
    };
    let answer = scanner.answer();
    let is_unchanged = |status: Status| {
        status.contains(Status::AUTOCOMMIT)
            && !status.contains(Status::IN_TRANS)
            && !status.contains(Status::SESSION_STATE_CHANGED)
    };
    let is_plain = answer.error.is_none()
        && answer.warnings == 0
        && answer.last_rows.is_some()
        && answer.further_results == 0
        && answer.status.is_some_and(is_unchanged);
    if is_plain {
        AnswerEnd::Plain(length)
    } else {
        AnswerEnd::Other(length)
    }
}

impl Backend {
    /// With compression, a command's sequence ids depend on the end of the previous answer.
    #[inline]
    pub(super) fn may_pipeline(&self) -> bool {
        let state = &self.state;
        state.capabilities.0 & Capabilities::COMPRESSION.0 == 0
            && state.traces == Leftovers::Nothing
            && !state.is_dedicated
            && !state.residue.exists()
            && state.kills.is_empty()
    }

    /// Sends three constants in one write, and returns whether they come back in order.
    ///
    /// A proxy in between greets with another id than the server has for the connection. Aurora
    /// MySQL 2, which is reported to hang on such a write, has the version 5.7.
    pub(super) async fn answers_in_order(&mut self) -> Result<bool, BrokenBackend> {
        // With a `character_set_results` such as utf16, zeros pad the digits.
        let digits = |value: Option<String>| value.unwrap_or_default().replace('\0', "");
        let server = "SELECT CONNECTION_ID(), @@version LIKE '5.7.%' LIMIT 1";
        let server = self.select_row(server).await?.into_iter().map(digits);
        if server.ne([self.state.thread_id.to_string(), "0".into()]) {
            return Ok(false);
        }
        let queries = ["SELECT 1 LIMIT 1", "SELECT 2 LIMIT 1", "SELECT 3 LIMIT 1"];
        let values = self.select_rows(&queries).await?.into_iter().flatten();
        Ok(values.map(digits).eq(["1", "2", "3"]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A result with one row, whose last packet has this payload.
    fn result(end: &[u8]) -> Vec<u8> {
        let payloads: [&[u8]; 5] = [&[1], b"column", &[0xfe, 0, 0, 2, 0], b"\x017", end];
        let packet = |(payload, sequence): (&[u8], u8)| {
            [&[payload.len() as u8, 0, 0, sequence], payload].concat()
        };
        payloads.into_iter().zip(1..).flat_map(packet).collect()
    }

    fn find(input: &[u8]) -> AnswerEnd {
        find_answer(Capabilities::NONE, &mut input.to_vec())
    }

    #[test]
    fn an_answer_ends_with_its_rows_however_it_arrives() {
        let answer = result(&[0xfe, 0, 0, 2, 0]);
        for cut in 0..answer.len() {
            assert_eq!(find(&answer[..cut]), AnswerEnd::Missing);
        }
        assert_eq!(find(&answer.repeat(2)), AnswerEnd::Plain(answer.len()));
    }

    #[test]
    fn errors_warnings_changes_and_transactions_are_not_plain() {
        for end in [
            &b"\xff\x25\x05#70100interrupted"[..],
            &[0xfe, 1, 0, 2, 0],
            &[0xfe, 0, 0, 2, 0x40],
            &[0xfe, 0, 0, 3, 0],
            &[0xfe, 0, 0, 0, 0],
        ] {
            let answer = result(end);
            assert_eq!(find(&answer), AnswerEnd::Other(answer.len()), "{end:?}");
        }
    }
}
