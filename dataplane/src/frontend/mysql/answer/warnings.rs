//! Keeps a session's warnings and last error when its connection goes back to the pool.
//!
//! Drivers send SHOW WARNINGS by themselves, and would report its failure as that of the write
//! before it. So the session reads that result in time, and also answers the questions for its
//! counts. Any other way to read the warnings then gets an error.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::mysql::call::{BrokenBackend, ShownWarnings};
use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_wire::mysql::column::{Column, flag};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Dialect, Effects, StatementClass, StatementFacts, lexemes};

use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::reply::RowFormat;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::{SessionState, Warnings, WarningsPlace};

impl SessionState {
    /// Forgets the warnings if a server would replace them for this text.
    #[inline]
    pub(crate) fn replace_warnings(&mut self, facts: &StatementFacts) {
        (self.warnings).take_if(|warnings| replaces_warnings(warnings.product, facts));
    }

    /// Notes the warnings or the error in a server's answer.
    #[inline]
    pub(crate) fn note_warnings(
        &mut self,
        product: Product,
        request: &Request,
        answer: &ServerResponse,
    ) {
        // The answer to COM_INIT_DB repeats the count of the previous statement.
        let has_warnings = answer.warnings > 0 && request.schema().is_none();
        if has_warnings || answer.error.is_some() {
            // They replace the earlier ones, also if they are not kept.
            let place = WarningsPlace::Connection;
            let count = answer.warnings.into();
            let keep = || {
                Box::new(Warnings {
                    place,
                    product,
                    count,
                })
            };
            self.warnings = request.handles_warnings().then(keep);
        }
    }

    /// Reads the warnings from the session's connection, before an internal query replaces them.
    pub(crate) async fn save_warnings(
        &mut self,
        server: &mut Backend,
    ) -> Result<(), BrokenBackend> {
        let Some(warnings) = &mut self.warnings else {
            return Ok(());
        };
        if matches!(warnings.place, WarningsPlace::Connection) {
            match server.show_warnings().await? {
                ShownWarnings::Empty => self.warnings = None,
                ShownWarnings::Packets(packets) => warnings.place = WarningsPlace::Session(packets),
                ShownWarnings::Unread => warnings.place = WarningsPlace::Lost,
            }
        }
        Ok(())
    }

    /// Whether `request` reads warnings that its connection does not have.
    #[inline]
    pub(crate) fn lacks_warnings(&self, request: &Request) -> bool {
        self.warnings.as_ref().is_some_and(|warnings| {
            let is_there = matches!(warnings.place, WarningsPlace::Connection) && request.on_held;
            !is_there && request.command.runs() && reads_warnings(&request.facts)
        })
    }
}

impl MysqlSession {
    /// Answers a plain SHOW WARNINGS, or a question for the counts, if the session has saved its warnings.
    #[inline]
    pub(crate) fn show_saved_warnings(&mut self, request: &Request) -> ControlFlow<Next> {
        let Some(Warnings {
            place: WarningsPlace::Session(packets),
            count,
            ..
        }) = self.state.warnings.as_deref()
        else {
            return Continue(());
        };
        let sql = request.sql().filter(|_| reads_warnings(&request.facts));
        let Some(question) = sql.and_then(|sql| Question::of(str::from_utf8(sql).ok()?)) else {
            return Continue(());
        };
        let packets = packets.clone();
        let reported = *count;
        self.end_request(request, RowCounts::default());
        let sequence = request.packet.sequence;
        let value = |asked: &Count| Some(asked.of(&packets, reported).to_string());
        let mut reply = self.reply();
        Break(match question {
            Question::List => reply.saved_rows(sequence, &packets),
            Question::Count(one) => {
                reply.row(sequence, RowFormat::Text, &[one.column()], [value(&one)])
            }
            Question::Counts(both) => {
                let columns = both.each_ref().map(Count::column);
                reply.row(
                    sequence,
                    RowFormat::Text,
                    &columns,
                    both.each_ref().map(value),
                )
            }
        })
    }
}

/// A question about warnings that their saved list answers.
#[derive(PartialEq, Eq, Debug)]
enum Question<'a> {
    List,
    Count(Count<'a>),
    Counts([Count<'a>; 2]),
}

/// `@@warning_count` or `@@error_count`.
#[derive(PartialEq, Eq, Debug)]
struct Count<'a> {
    /// The name of the result's column.
    name: &'a str,
    only_errors: bool,
}

impl<'a> Question<'a> {
    fn of(sql: &'a str) -> Option<Self> {
        let tokens = lexemes(Dialect::Mysql, sql).map(|token| sql.get(token.span));
        let tokens: Vec<_> = tokens.collect::<Option<_>>()?;
        let is = |token: &str, word| token.eq_ignore_ascii_case(word);
        Some(match *tokens.strip_suffix(&[";"]).unwrap_or(&tokens) {
            [show, what] if is(show, "show") && is(what, "warnings") => Self::List,
            [show, count, "(", "*", ")", what] if is(show, "show") && is(count, "count") => {
                let name = if is(what, "errors") {
                    "@@session.error_count"
                } else {
                    "@@session.warning_count"
                };
                Self::Count(Count::named(name)?)
            }
            [select, one] if is(select, "select") => Self::Count(Count::named(one)?),
            [select, first, ",", second] if is(select, "select") => {
                Self::Counts([Count::named(first)?, Count::named(second)?])
            }
            _ => return None,
        })
    }
}

impl<'a> Count<'a> {
    fn named(name: &'a str) -> Option<Self> {
        let lower = name.strip_prefix("@@")?.to_ascii_lowercase();
        let only_errors = match lower
            .trim_start_matches("session.")
            .trim_start_matches("local.")
        {
            "warning_count" => false,
            "error_count" => true,
            _ => return None,
        };
        Some(Self { name, only_errors })
    }

    fn column(&self) -> Column {
        Column {
            flags: flag::UNSIGNED | flag::BINARY,
            ..Column::integer(self.name)
        }
    }

    /// The count by the `packets` of SHOW WARNINGS, in which a row begins with its level, and by the
    /// number that the statement's answer has `reported`.
    fn of(&self, packets: &[Vec<u8>], reported: usize) -> usize {
        let rows = |level: &[u8]| packets.iter().filter(|row| row.starts_with(level)).count();
        let errors = rows(b"\x05Error");
        if self.only_errors {
            errors
        } else {
            reported.max(errors + rows(b"\x07Warning") + rows(b"\x04Note"))
        }
    }
}

/// Whether a text reads the warnings of an earlier text.
fn reads_warnings(facts: &StatementFacts) -> bool {
    facts.effects.contains(Effects::SHOW_WARNINGS) && facts.statements == 1
}

/// Whether a server forgets its warnings when it runs a text. MariaDB does so only if the text opens
/// a table ("SHOW WARNINGS" in its manual).
fn replaces_warnings(product: Product, facts: &StatementFacts) -> bool {
    use StatementClass::{Read, Set, Transaction, Use};
    let opens_no_table = matches!(facts.class, Read | Set | Transaction(_) | Use)
        && !facts.names_table
        && !facts.effects.contains(Effects::CALLS_UNKNOWN);
    !(reads_warnings(facts) || product == Product::Mariadb && opens_no_table)
}
