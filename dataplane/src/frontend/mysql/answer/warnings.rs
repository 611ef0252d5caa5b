//! Keeps a session's warnings and last error when its connection goes back to the pool.
//!
//! Drivers send SHOW WARNINGS by themselves, and would report its failure as that of the write
//! before it. So the session reads that result in time, and also answers the questions for its
//! counts. Any other way to read the warnings then gets an error.

use quorumsql_servers::backend::mysql::call::{BrokenBackend, ShownWarnings};
use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_wire::mysql::column::{Column, flag};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Dialect, Effects, StatementClass, StatementFacts, lexemes};

use crate::frontend::drive::Next;
use crate::frontend::mysql::reply::{Reply, RowFormat};
use crate::frontend::mysql::request::Request;

/// The warnings or the error that the session's last statements have left, if any.
#[derive(Default)]
pub(crate) struct Warnings(Option<Box<LastWarnings>>);

struct LastWarnings {
    place: Place,
    /// The product of the server that has given the warnings.
    product: Product,
    /// The number in the server's answer, which may exceed those that it lists. An error has none.
    count: usize,
}

/// Where a session's warnings are.
enum Place {
    /// On the connection that the session holds.
    Connection,
    /// In these payloads of SHOW WARNINGS, which were read before the connection went.
    Session(Vec<Vec<u8>>),
    Lost,
}

/// The answer to a question about warnings that the session has saved.
pub(crate) struct SavedAnswer<'a> {
    question: Question<'a>,
    packets: Vec<Vec<u8>>,
    reported: usize,
}

impl Warnings {
    /// Forgets the warnings if a server would replace them for this text.
    #[inline]
    pub(crate) fn before(&mut self, facts: &StatementFacts) {
        self.0
            .take_if(|warnings| replaces_warnings(warnings.product, facts));
    }

    /// Notes the warnings or the error in a server's answer.
    #[inline]
    pub(crate) fn after(&mut self, product: Product, request: &Request, answer: &ServerResponse) {
        // The answer to COM_INIT_DB repeats the count of the previous statement.
        let has_warnings = answer.warnings > 0 && request.schema().is_none();
        if has_warnings || answer.error.is_some() {
            let new = LastWarnings {
                place: Place::Connection,
                product,
                count: answer.warnings.into(),
            };
            // New warnings replace the earlier ones, also if they are not kept.
            self.0 = request.handles_warnings().then(|| Box::new(new));
        }
    }

    pub(crate) fn on_connection_lost(&mut self) {
        if let Some(warnings) = &mut self.0
            && matches!(warnings.place, Place::Connection)
        {
            warnings.place = Place::Lost;
        }
    }

    /// Reads the warnings from the session's connection, before an internal query replaces them.
    pub(crate) async fn save(&mut self, server: &mut Backend) -> Result<(), BrokenBackend> {
        let Some(warnings) = &mut self.0 else {
            return Ok(());
        };
        if matches!(warnings.place, Place::Connection) {
            match server.show_warnings().await? {
                ShownWarnings::Empty => self.0 = None,
                ShownWarnings::Packets(packets) => warnings.place = Place::Session(packets),
                ShownWarnings::Unread => warnings.place = Place::Lost,
            }
        }
        Ok(())
    }

    /// Whether `request` reads warnings that its connection does not have.
    #[inline]
    pub(crate) fn are_missing_for(&self, request: &Request) -> bool {
        self.0.as_ref().is_some_and(|warnings| {
            let is_there = matches!(warnings.place, Place::Connection) && request.on_held;
            !is_there && request.command.runs() && reads_warnings(&request.facts)
        })
    }

    /// The answer to a plain SHOW WARNINGS, or to a question for the counts, if the session has
    /// saved its warnings.
    #[inline]
    pub(crate) fn saved_answer<'a>(&self, request: &'a Request) -> Option<SavedAnswer<'a>> {
        let warnings = self.0.as_deref()?;
        let Place::Session(packets) = &warnings.place else {
            return None;
        };
        let sql = request.sql().filter(|_| reads_warnings(&request.facts))?;
        Some(SavedAnswer {
            question: Question::of(str::from_utf8(sql).ok()?)?,
            packets: packets.clone(),
            reported: warnings.count,
        })
    }
}

impl SavedAnswer<'_> {
    #[cold]
    pub(crate) fn send(self, mut reply: Reply<'_>, sequence: u8) -> Next {
        let value = |asked: &Count| Some(asked.of(&self.packets, self.reported).to_string());
        match &self.question {
            Question::List => reply.saved_rows(sequence, &self.packets),
            Question::Count(count) => {
                reply.row(sequence, RowFormat::Text, &[count.column()], [value(count)])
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
        }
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
