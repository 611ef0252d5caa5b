//! The PREPARE, EXECUTE and DEALLOCATE statements of a client's text.

use super::files::unescape;
use super::lexer::Lexer;
use super::user_variables;
use crate::sql::ScanOptions;
use crate::sql::code::lower;
use crate::sql::token::Token;

/// The longest text that is read.
const MAX_TEXT: usize = 1 << 20;
/// The tokens that decide a statement's kind: `PREPARE name FROM 'text'`, and the one after those.
const MAX_TOKENS: usize = 5;

/// A statement of SQL's syntax for prepared statements. Names are in lower case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PreparedCommand {
    /// PREPARE.
    Prepare(Box<str>, PreparedSource),
    /// EXECUTE.
    Execute(Box<str>),
    /// MariaDB's EXECUTE IMMEDIATE.
    ExecuteImmediate(PreparedSource),
    /// DEALLOCATE PREPARE or DROP PREPARE.
    Deallocate(Box<str>),
}

/// The origin of a prepared text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PreparedSource {
    /// A string constant, which names these user variables.
    Literal(Vec<Box<str>>),
    /// Only the server knows the text.
    Computed,
}

/// The commands in a text of this many `statements`, in order. Returns `None` if a name is not
/// ASCII, or if the text may have a command that is not a statement of its own.
#[must_use]
pub fn prepared_commands(
    sql: &[u8],
    options: &ScanOptions,
    statements: u32,
) -> Option<Vec<PreparedCommand>> {
    (sql.len() <= MAX_TEXT).then_some(())?;
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut commands = Vec::new();
    let mut count = 0;
    let mut head = Vec::new();
    loop {
        let token = lexer.next();
        if !matches!(token, Token::End | Token::Symbol(b';')) {
            if head.len() < MAX_TOKENS {
                head.push((token, sql[lexer.span().start]));
            }
            continue;
        }
        if !head.is_empty() {
            count += 1;
            add_command(&std::mem::take(&mut head), options, &mut commands)?;
        }
        if token == Token::End {
            // The scan counts no semicolon in the body of a routine or a block.
            return (count == statements && !lexer.is_ambiguous()).then_some(commands);
        }
    }
}

/// A token with its first byte, which is the quote of a string.
type Head<'a> = [(Token<'a>, u8)];

fn add_command(
    head: &Head<'_>,
    options: &ScanOptions,
    commands: &mut Vec<PreparedCommand>,
) -> Option<()> {
    let word = |at: usize| match head.get(at) {
        Some((Token::Word(_, word), _)) => lower(word),
        _ => Box::default(),
    };
    // A server compares other names by a collation.
    let name = |at: usize| match head.get(at)? {
        (Token::Word(_, name) | Token::Quoted(name), _) if name.is_ascii() => Some(lower(name)),
        _ => None,
    };
    commands.push(match (&*word(0), &*word(1)) {
        ("prepare", _) => PreparedCommand::Prepare(name(1)?, source(head.get(3..)?, options)),
        ("execute", "immediate") => PreparedCommand::ExecuteImmediate(source(&head[2..], options)),
        ("execute", _) => PreparedCommand::Execute(name(1)?),
        ("deallocate" | "drop", "prepare") => PreparedCommand::Deallocate(name(2)?),
        ("set", "statement") => return None,
        _ => return Some(()),
    });
    Some(())
}

fn source(tokens: &Head<'_>, options: &ScanOptions) -> PreparedSource {
    let is_end = |(token, _): &(Token<'_>, u8)| matches!(token, Token::Word(_, word) if word.eq_ignore_ascii_case(b"using"));
    match tokens {
        [(Token::String(inner), quote), rest @ ..] if rest.first().is_none_or(is_end) => {
            let names = user_variables(&unescape(inner, inner, *quote, options), options);
            names.map_or(PreparedSource::Computed, PreparedSource::Literal)
        }
        _ => PreparedSource::Computed,
    }
}

#[cfg(test)]
mod tests {
    use super::PreparedCommand::{Deallocate, Execute, ExecuteImmediate, Prepare};
    use super::PreparedSource::{Computed, Literal};
    use super::*;

    fn commands(sql: &str, statements: u32) -> Option<Vec<PreparedCommand>> {
        prepared_commands(sql.as_bytes(), &ScanOptions::MYSQL, statements)
    }

    #[test]
    fn each_statement_is_read() {
        let sql = "PREPARE `S` FROM 'SELECT ''@no'' INTO @a'; DO 1; EXECUTE s USING @b; \
            EXECUTE IMMEDIATE 'DO ' '@c := 1'; PREPARE t FROM @text; DROP PREPARE s;";
        let expected = vec![
            Prepare("s".into(), Literal(vec!["a".into()])),
            Execute("s".into()),
            ExecuteImmediate(Computed),
            Prepare("t".into(), Computed),
            Deallocate("s".into()),
        ];
        assert_eq!(commands(sql, 6), Some(expected));
    }

    #[test]
    fn a_body_and_an_unusual_name_are_not() {
        for sql in [
            "CREATE PROCEDURE p() BEGIN DO 1; DEALLOCATE PREPARE s; END",
            "SET STATEMENT max_statement_time = 1 FOR EXECUTE s",
            "PREPARE é FROM 'SELECT 1'",
        ] {
            assert_eq!(commands(sql, 1), None, "{sql}");
        }
    }
}
