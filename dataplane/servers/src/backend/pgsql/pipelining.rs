//! PostgreSQL's part of [pipelining](crate::pool::pipelining).

use quorumsql_wire::pgsql::backend::{TransactionStatus, decode_data_row, tag};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend;

use super::messages::MessageReader;
use super::pending::{Expects, OnSuccess, PendingResponse};
use super::{BackendError, PgBackend};
use crate::pool::pipelining::AnswerEnd;

/// The most bytes that the server may send for the probe.
const PROBE_ANSWER: usize = 64 * 1024;

/// Finds the end of an answer with so many ReadyForQuery messages as `parts`.
#[inline]
pub(super) fn find_answer(input: &[u8], mut parts: u8) -> AnswerEnd {
    let mut length = 0;
    let mut is_plain = true;
    while parts > 0 {
        let rest = &input[length..];
        let Ok(header) = Header::decode(rest, i32::MAX as usize) else {
            return AnswerEnd::Malformed;
        };
        let Some(message) = header.and_then(|header| rest.get(..header.size())) else {
            return AnswerEnd::Missing;
        };
        length += message.len();
        is_plain &= match message[0] {
            tag::READY => {
                parts -= 1;
                message.last() == Some(&TransactionStatus::Idle.as_byte())
            }
            tag::PARSE_COMPLETE
            | tag::BIND_COMPLETE
            | tag::CLOSE_COMPLETE
            | tag::PARAMETER_DESCRIPTION
            | tag::ROW_DESCRIPTION
            | tag::NO_DATA
            | tag::DATA_ROW
            | tag::PORTAL_SUSPENDED
            | tag::COMMAND_COMPLETE => true,
            _ => false,
        };
    }
    if is_plain {
        AnswerEnd::Plain(length)
    } else {
        AnswerEnd::Other(length)
    }
}

impl PgBackend {
    /// Sends three constants in one write, and returns whether they come back in order.
    pub(super) async fn answers_in_order(&mut self) -> Result<bool, BackendError> {
        const CONSTANTS: [&str; 3] = ["1", "2", "3"];
        let mut request = Vec::new();
        for constant in CONSTANTS {
            frontend::query(&mut request, format!("SELECT {constant}").as_bytes());
            (self.due).push(PendingResponse::own(
                Expects::OwnCommands,
                OnSuccess::Nothing,
            ));
        }
        self.state.prepared.unnamed = 0;
        self.link.send_bytes(&request).await?;
        let mut reader = MessageReader::new(&mut self.link, PROBE_ANSWER);
        let mut values = Vec::new();
        while !self.due.is_empty() {
            let (message, body) = reader.next().await?;
            match message {
                tag::DATA_ROW => {
                    let row = decode_data_row(&body)?;
                    values.extend(row.into_iter().flatten().map(<[u8]>::to_vec));
                }
                tag::PARAMETER_STATUS => self.state.on_parameter_status(&body),
                tag::READY => drop(self.due.take(message)),
                _ => {}
            }
        }
        reader.end()?;
        Ok(values == CONSTANTS.map(str::as_bytes))
    }

    /// Forgets what the connection cannot be sure of after answers that nobody has looked at: its
    /// unnamed statement, and whether its plans have passed their checks.
    pub fn forget_discarded(&mut self) {
        let prepared = &mut self.state.prepared;
        prepared.unnamed = 0;
        prepared.plans.end_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(tags: &str) -> Vec<u8> {
        let message = |tag| match tag {
            'Z' => "Z\0\0\0\x05I".to_owned(),
            'z' => "Z\0\0\0\x05T".to_owned(),
            _ => format!("{tag}\0\0\0\x05Z"),
        };
        tags.chars().map(message).collect::<String>().into_bytes()
    }

    #[test]
    fn an_answer_ends_with_its_last_part_however_it_arrives() {
        let answer = messages("3Z2TDCZ");
        for cut in 0..answer.len() {
            assert_eq!(find_answer(&answer[..cut], 2), AnswerEnd::Missing);
        }
        let more = messages("3Z2TDCZTDCZ");
        assert_eq!(find_answer(&more, 2), AnswerEnd::Plain(answer.len()));
    }

    #[test]
    fn errors_notices_settings_and_transactions_are_not_plain() {
        for tags in ["TEZ", "NTDCZ", "TDCSZ", "ATDCZ", "TDCz"] {
            let answer = messages(tags);
            assert_eq!(find_answer(&answer, 1), AnswerEnd::Other(answer.len()));
        }
        assert_eq!(find_answer(b"T\0\0\0\0", 1), AnswerEnd::Malformed);
    }
}
