//! Finds the one shape of statement for which `DISTANCE()` can be answered from an index:
//!
//! ```text
//! SELECT list FROM table [[AS] alias] [WHERE condition] ORDER BY key [ASC] LIMIT k [OFFSET o]
//! ```
//! The sort key is the call, or its alias or position in the select list. ORMs put parentheses
//! around any expression that a programmer supplies, so the call and each argument may have them.
//!
//! The statement's result is the same if all rows but the `k + o` nearest are left out. That does
//! not hold with an aggregate, a join or a distance in the condition, so a doubtful statement does
//! not match.

#[cfg(test)]
mod tests;
mod unsupported;

use std::ops::Range;

use data_encoding::HEXLOWER_PERMISSIVE;

pub use self::unsupported::Unsupported;
use super::files::unescape;
use super::lexer::Lexer;
use crate::sql::token::Token;
use crate::sql::{Encoding, ScanOptions};

/// The longest text that is read. A vector of 16,000 values takes less than half of that.
const MAX_TEXT: usize = 1 << 20;

const DISTANCES: &str = "distance vector_distance";
const CONVERSIONS: &str = "string_to_vector to_vector";
/// The prefixes of a string that leave its bytes as they are, and make them no other text than UTF-8.
const INTRODUCERS: &str = "_binary _utf8 _utf8mb3 _utf8mb4 n";
/// The words after `SELECT` that do not change the result.
const SELECT_OPTIONS: &str = "all high_priority sql_big_result sql_buffer_result sql_cache \
    sql_no_cache sql_small_result straight_join";
/// The words that make a select list or condition depend on more than one row.
const CLAUSES: [(&str, Unsupported); 10] = [
    ("distinct distinctrow", Unsupported::Distinct),
    ("group having", Unsupported::Grouping),
    ("over rownum window", Unsupported::Window),
    ("select", Unsupported::Subquery),
    ("except intersect minus union", Unsupported::Union),
    ("into", Unsupported::Into),
    ("lock", Unsupported::Lock),
    ("sql_calc_found_rows", Unsupported::FoundRows),
    ("fetch limit", Unsupported::NoOrder),
    ("procedure", Unsupported::Syntax),
];
/// The words that may follow a table or the limit. In an expression, they have other meanings.
const TABLE_CLAUSES: [(&str, Unsupported); 3] = [
    (
        "cross inner join left natural right straight_join",
        Unsupported::Join,
    ),
    ("force ignore partition use", Unsupported::IndexHint),
    ("for", Unsupported::Lock),
];
const AGGREGATES: &str = "avg bit_and bit_or bit_xor count group_concat grouping json_arrayagg \
    json_objectagg max median min st_collect std stddev stddev_pop stddev_samp sum var_pop \
    var_samp variance";
/// Functions with random results. A condition is evaluated more than once, so it must not call
/// them.
const CHANCES: &str = "rand random_bytes sys_guid uuid uuid_short uuid_v4 uuid_v7";

/// A statement that asks for the rows nearest to a vector. Ranges are positions in its text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NearestRows {
    /// The table's schema, if the statement names it.
    pub schema: Option<String>,
    /// The table.
    pub table: String,
    /// The call by which the statement orders.
    pub call: DistanceCall,
    /// The same call, wherever the select list has it.
    pub selected: Vec<SelectedDistance>,
    /// The table with its alias.
    pub from: Range<usize>,
    /// The name that qualifies the table's columns.
    pub qualifier: Range<usize>,
    /// The condition after WHERE.
    pub condition: Option<Range<usize>>,
    /// The sort key after ORDER BY.
    pub order: Range<usize>,
    /// The limit and the offset together. A parameter without a value counts as 0.
    pub rows: u64,
    /// The position of each `?`.
    pub parameters: Vec<usize>,
}

/// The arguments of a call. A parameter without a value is empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DistanceCall {
    /// The column, in lower case.
    pub column: String,
    /// The string or parameter with which the column is compared.
    argument: Vec<u8>,
    /// The argument stands in `STRING_TO_VECTOR`.
    is_converted: bool,
    /// The metric, in capitals.
    pub metric: Option<String>,
}

/// A call in the select list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SelectedDistance {
    /// The call's position in the text.
    pub span: Range<usize>,
    /// The call is a whole column of the result, without an alias.
    pub is_unnamed: bool,
}

/// What the distances of a search are measured from.
#[derive(Clone, PartialEq, Debug)]
pub enum DistanceFrom {
    /// A vector of finite numbers.
    Vector(Vec<f32>),
    /// A text, which a model must embed.
    Question(String),
}

impl DistanceCall {
    /// Reads the argument: a list of numbers in brackets, a question, or the bytes of a `VECTOR`.
    /// `None` if it is none of these. A malformed list is not taken for a question.
    #[must_use]
    pub fn argument(&self) -> Option<DistanceFrom> {
        if self.argument.len() > MAX_TEXT {
            return None;
        }
        let text = str::from_utf8(&self.argument).ok();
        let text = text.filter(|text| !text.contains('\0')).map(str::trim);
        let list = text.and_then(|text| text.strip_prefix('[')?.strip_suffix(']'));
        let has_words = |list: &&str| list.contains(']') && !list.trim_start().starts_with('[');
        let values: Vec<f32> = match (list.filter(|list| !has_words(list)), text) {
            (Some(list), _) => {
                let numbers = list.split(',').map(|text| text.trim().parse().ok());
                numbers.collect::<Option<_>>()?
            }
            (None, _) if self.is_converted => return None,
            (None, Some(text)) if text.is_empty() || is_malformed_list(text) => return None,
            (None, Some(text)) => return Some(DistanceFrom::Question(text.into())),
            (None, None) => match self.argument.as_chunks::<4>() {
                (floats, []) => floats.iter().copied().map(f32::from_le_bytes).collect(),
                _ => return None,
            },
        };
        let is_finite = values.iter().all(|value| value.is_finite());
        is_finite.then_some(DistanceFrom::Vector(values))
    }
}

/// Whether `text` is a list of numbers that is cut off or has the wrong brackets. As a question, it
/// would find unrelated rows without an error.
fn is_malformed_list(text: &str) -> bool {
    let is_of_list =
        |sign: char| sign.is_ascii_digit() || sign.is_whitespace() || "+-.,eE[](){}".contains(sign);
    text.starts_with(['[', '(', '{']) && text.chars().all(is_of_list)
}

/// Matches a text that runs in `default_schema`. `values` are those of its parameters as texts, or
/// none while it is prepared. The caller must check by the scan that the text calls no stored
/// function and does not change its session.
///
/// # Errors
/// The first part of the text that does not match.
pub fn nearest_rows(
    sql: &[u8],
    options: &ScanOptions,
    encoding: Encoding,
    default_schema: &str,
    values: &[Vec<u8>],
) -> Result<NearestRows, Unsupported> {
    if sql.len() > MAX_TEXT {
        return Err(Unsupported::Length);
    }
    let plain = encoding.plain(sql);
    let tokens = tokens(&plain, options).ok_or(Unsupported::Comment)?;
    let marks = tokens
        .iter()
        .filter(|(token, _)| *token == Token::Symbol(b'?'));
    let parameters: Vec<_> = marks.map(|(_, span)| span.start).collect();
    let mut text = Cursor {
        tokens: &tokens,
        at: 0,
        constants: Constants {
            sql,
            options,
            parameters: &parameters,
            values,
        },
    };
    text.word("select").ok_or(Unsupported::Statement)?;
    while text.word(SELECT_OPTIONS).is_some() {}
    let mut list = text.until("from", Unsupported::NoTable)?;
    text.word("from");
    let start = text.at;
    let (schema, table) = match text.path().as_deref() {
        Some([table]) => (None, table.clone()),
        Some([schema, table]) => (Some(schema.clone()), table.clone()),
        None if text.peek() == Token::Symbol(b'(') => return Err(Unsupported::Subquery),
        _ => return Err(Unsupported::Syntax),
    };
    let own_name = text.table_alias().unwrap_or_else(|| table.clone());
    let from = text.span_from(start);
    let qualifier = text.span_from(text.at - 1);
    let condition = match text.word("where") {
        Some(()) => Some(text.until("order", Unsupported::NoOrder)?.condition()?),
        None => None,
    };
    text.word("order").ok_or_else(|| match text.peek() {
        Token::Symbol(b',') => Unsupported::Join,
        Token::Symbol(b';') | Token::End => Unsupported::NoOrder,
        _ => text.table_clause().unwrap_or(Unsupported::Syntax),
    })?;
    text.word("by").ok_or(Unsupported::Syntax)?;
    let owner = Owner {
        schema: schema.as_deref().unwrap_or(default_schema),
        name: &own_name,
    };
    let selected = list.distances(owner)?;
    let start = text.at;
    let call = text.sort_key(&selected, owner)?;
    let order = text.span_from(start);
    text.word("asc");
    let rows = text.limit()?;
    text.symbol(b';');
    if text.peek() != Token::End {
        return Err(text.table_clause().unwrap_or(Unsupported::Syntax));
    }
    if selected.iter().any(|listed| listed.call != call) {
        return Err(Unsupported::DifferentCalls);
    }
    Ok(NearestRows {
        selected: selected.into_iter().map(|one| one.place).collect(),
        schema,
        table,
        call,
        from,
        qualifier,
        condition,
        order,
        rows,
        parameters,
    })
}

type Placed<'a> = (Token<'a>, Range<usize>);

/// The tokens with their positions; `None` if a server may read the text differently, or if a part
/// cannot be copied out on its own.
fn tokens<'a>(sql: &'a [u8], options: &ScanOptions) -> Option<Vec<Placed<'a>>> {
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut tokens: Vec<Placed<'a>> = Vec::new();
    loop {
        let token = lexer.next();
        let span = lexer.span();
        if lexer.in_executable_comment() || lexer.is_ambiguous() || lexer.sets_variables() {
            return None;
        }
        let is_qualified = matches!(
            &tokens[..],
            [.., (Token::Word(..) | Token::Quoted(_), _), (Token::Symbol(b'.'), dot)]
                if dot.end == span.start
        );
        match token {
            Token::End => return Some(tokens),
            // After a dot, a keyword is a name.
            Token::Word(_, name) if is_qualified => tokens.push((Token::Quoted(name), span)),
            _ => tokens.push((token, span)),
        }
    }
}

/// The names that may qualify a column of the table.
#[derive(Clone, Copy)]
struct Owner<'a> {
    schema: &'a str,
    name: &'a str,
}

/// A call in the select list. Only a call that is a whole column has an alias or a position.
struct Listed {
    call: DistanceCall,
    /// The alias in lower case.
    alias: Option<String>,
    /// The column's number, from 1. It is unknown after a `*`.
    position: Option<usize>,
    place: SelectedDistance,
}

/// Where the values of strings and parameters come from.
#[derive(Clone, Copy)]
struct Constants<'a> {
    sql: &'a [u8],
    options: &'a ScanOptions,
    parameters: &'a [usize],
    values: &'a [Vec<u8>],
}

impl Constants<'_> {
    fn value(&self, (token, span): &Placed<'_>) -> Option<Vec<u8>> {
        match *token {
            Token::String(plain) => {
                let [quote @ (b'\'' | b'"'), written @ .., _] = &self.sql[span.clone()] else {
                    return None;
                };
                Some(unescape(written, plain, *quote, self.options))
            }
            Token::Symbol(b'?') => {
                let number = self.parameters.binary_search(&span.start).ok()?;
                Some(self.values.get(number).cloned().unwrap_or_default())
            }
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
struct Cursor<'a> {
    constants: Constants<'a>,
    tokens: &'a [Placed<'a>],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn ahead(&self, offset: usize) -> Token<'a> {
        let placed = self.tokens.get(self.at + offset);
        placed.map_or(Token::End, |(token, _)| *token)
    }

    fn peek(&self) -> Token<'a> {
        self.ahead(0)
    }

    /// The span from the token `start` to the last consumed token.
    fn span_from(&self, start: usize) -> Range<usize> {
        self.tokens[start].1.start..self.tokens[self.at - 1].1.end
    }

    /// Whether one of `words`, which blanks separate, comes next.
    fn is_at(&self, words: &str) -> bool {
        let Token::Word(_, found) = self.peek() else {
            return false;
        };
        let mut words = words.split(' ');
        words.any(|word| found.eq_ignore_ascii_case(word.as_bytes()))
    }

    fn is_at_call(&self, functions: &str) -> bool {
        self.ahead(1) == Token::Symbol(b'(') && self.is_at(functions)
    }

    fn word(&mut self, words: &str) -> Option<()> {
        self.is_at(words).then(|| self.at += 1)
    }

    fn symbol(&mut self, symbol: u8) -> Option<()> {
        (self.peek() == Token::Symbol(symbol)).then(|| self.at += 1)
    }

    fn name(&mut self) -> Option<String> {
        let (Token::Word(_, name) | Token::Quoted(name)) = self.peek() else {
            return None;
        };
        self.at += 1;
        Some(str::from_utf8(name).ok()?.replace("``", "`"))
    }

    /// Names with dots between them.
    fn path(&mut self) -> Option<Vec<String>> {
        let mut names = vec![self.name()?];
        while self.symbol(b'.').is_some() {
            names.push(self.name()?);
        }
        Some(names)
    }

    /// Runs `read` inside any number of parentheses. Consumes nothing if it fails.
    fn enclosed<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let mut inner = *self;
        while inner.symbol(b'(').is_some() {}
        let depth = inner.at - self.at;
        let value = read(&mut inner)?;
        for _ in 0..depth {
            inner.symbol(b')')?;
        }
        *self = inner;
        Some(value)
    }

    /// A string or a parameter. Drivers write bytes as `_binary'…'`, `X'…'` or `0x…`.
    fn constant(&mut self) -> Option<Vec<u8>> {
        self.word(INTRODUCERS);
        let unhex = |digits| HEXLOWER_PERMISSIVE.decode(digits).ok();
        let (value, length) = match (self.peek(), self.ahead(1)) {
            (Token::Word(_, b"x" | b"X"), Token::String(digits)) => (unhex(digits), 2),
            (Token::Number([b'0', b'x', digits @ ..]), _) => (unhex(digits), 1),
            _ => (self.constants.value(self.tokens.get(self.at)?), 1),
        };
        value.inspect(|_| self.at += length)
    }

    /// The first of `clauses` that has the next word.
    fn clause(&self, clauses: &[(&str, Unsupported)]) -> Option<Unsupported> {
        let found = clauses.iter().find(|(words, _)| self.is_at(words));
        found.map(|(_, part)| *part)
    }

    /// The unsupported clause that begins here, outside an expression.
    fn table_clause(&self) -> Option<Unsupported> {
        self.clause(&TABLE_CLAUSES)
            .or_else(|| self.clause(&CLAUSES))
    }

    fn table_alias(&mut self) -> Option<String> {
        if self.is_at("where order") || self.table_clause().is_some() {
            return None;
        }
        let mut alias = *self;
        alias.word("as");
        alias.name().inspect(|_| *self = alias)
    }

    fn count(&mut self) -> Option<u64> {
        let count = match self.peek() {
            Token::Number(digits) => str::from_utf8(digits).ok()?.parse().ok()?,
            Token::Symbol(b'?') if self.constants.values.is_empty() => 0,
            Token::Symbol(b'?') => return String::from_utf8(self.constant()?).ok()?.parse().ok(),
            _ => return None,
        };
        self.at += 1;
        Some(count)
    }

    /// The number of rows that the clause after the sort key takes or skips.
    fn limit(&mut self) -> Result<u64, Unsupported> {
        let rows = match self.peek() {
            _ if self.is_at("limit") => self.limit_clause(),
            _ if self.is_at("offset fetch") => self.fetch_clause(),
            _ if self.is_at("desc") => return Err(Unsupported::Descending),
            Token::Symbol(b',') => return Err(Unsupported::SecondSortKey),
            Token::Symbol(b';') | Token::End => return Err(Unsupported::NoLimit),
            _ => return Err(self.table_clause().unwrap_or(Unsupported::SortKey)),
        };
        rows.ok_or(Unsupported::Limit)
    }

    fn limit_clause(&mut self) -> Option<u64> {
        self.word("limit")?;
        let first = self.count()?;
        match self.word("offset").or_else(|| self.symbol(b',')) {
            Some(()) => Some(first.saturating_add(self.count()?)),
            None => Some(first),
        }
    }

    /// The standard's `[OFFSET o ROWS] FETCH FIRST [k] ROWS ONLY`, which MariaDB has since 10.6.
    fn fetch_clause(&mut self) -> Option<u64> {
        let mut offset = 0;
        if self.word("offset").is_some() {
            offset = self.count()?;
            self.word("row rows")?;
        }
        self.word("fetch")?;
        self.word("first next")?;
        let count = if self.is_at("row rows") {
            1
        } else {
            self.count()?
        };
        self.word("row rows")?;
        self.word("only")?;
        Some(offset.saturating_add(count))
    }

    /// Consumes the tokens before the word `end` outside parentheses, if they depend on only one
    /// row. `missing` is the error for a statement that ends first.
    fn until(&mut self, end: &str, missing: Unsupported) -> Result<Self, Unsupported> {
        let start = self.at;
        let mut depth = 0_usize;
        while depth > 0 || !self.is_at(end) {
            if let Some(part) = self.clause(&CLAUSES) {
                return Err(part);
            }
            match self.peek() {
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.checked_sub(1).ok_or(Unsupported::Syntax)?,
                Token::End | Token::Symbol(b';') => return Err(missing),
                // The first half of `:=`.
                Token::Symbol(b':') => return Err(Unsupported::SessionState),
                // In MariaDB's mode MSSQL, brackets quote a name.
                Token::Symbol(b'[') => return Err(Unsupported::Syntax),
                _ if self.is_at_call(AGGREGATES) => return Err(Unsupported::Aggregate),
                _ => {}
            }
            self.at += 1;
        }
        if self.at == start {
            return Err(Unsupported::Syntax);
        }
        Ok(Self {
            tokens: &self.tokens[start..self.at],
            at: 0,
            ..*self
        })
    }

    /// The span of all tokens, if they form an acceptable condition.
    fn condition(mut self) -> Result<Range<usize>, Unsupported> {
        while self.peek() != Token::End {
            if self.is_at_call(DISTANCES) {
                return Err(Unsupported::DistanceInCondition);
            }
            if self.is_at_call(CHANCES) {
                return Err(Unsupported::RandomCondition);
            }
            self.at += 1;
        }
        Ok(self.span_from(0))
    }

    /// Finds the calls in the tokens, which are a select list.
    fn distances(&mut self, owner: Owner<'_>) -> Result<Vec<Listed>, Unsupported> {
        let mut found = Vec::new();
        let mut depth = 0_usize;
        let mut item_start = 0;
        let mut position = Some(1);
        while self.peek() != Token::End {
            let start = self.at;
            if start == item_start
                && let Some(listed) = self.distance_column(owner, position)
            {
                found.push(listed);
                continue;
            }
            if self.is_at_call(DISTANCES) {
                found.push(Listed {
                    call: self.distance(owner).ok_or(Unsupported::Arguments)?,
                    alias: None,
                    position: None,
                    place: SelectedDistance {
                        span: self.span_from(start),
                        is_unnamed: false,
                    },
                });
                continue;
            }
            match self.peek() {
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.checked_sub(1).ok_or(Unsupported::Syntax)?,
                Token::Symbol(b',') if depth == 0 => {
                    // Only the server knows how many columns `*` or `table.*` stands for.
                    let is_star = matches!(self.tokens[..start], [.., (Token::Symbol(b'*'), _)]);
                    position = position.filter(|_| !is_star).map(|number| number + 1);
                    item_start = start + 1;
                }
                _ => {}
            }
            self.at += 1;
        }
        Ok(found)
    }

    /// Consumes an item of the select list, if it is only a call with an optional alias.
    fn distance_column(&mut self, owner: Owner<'_>, position: Option<usize>) -> Option<Listed> {
        let mut item = *self;
        let call = item.enclosed(|inner| inner.distance(owner))?;
        let place = SelectedDistance {
            span: item.span_from(self.at),
            is_unnamed: item.is_at_end_of_item(),
        };
        let alias = if place.is_unnamed {
            None
        } else {
            Some(item.column_alias()?)
        };
        *self = item;
        Some(Listed {
            call,
            alias,
            position,
            place,
        })
    }

    fn is_at_end_of_item(&self) -> bool {
        matches!(self.peek(), Token::Symbol(b',') | Token::End)
    }

    /// An alias that ends its item, in lower case.
    fn column_alias(&mut self) -> Option<String> {
        self.word("as");
        let name = match self.peek() {
            Token::String(_) => String::from_utf8(self.constant()?).ok()?,
            _ => self.name()?,
        };
        self.is_at_end_of_item().then(|| name.to_lowercase())
    }

    /// The call that the key after ORDER BY stands for.
    fn sort_key(
        &mut self,
        selected: &[Listed],
        owner: Owner<'_>,
    ) -> Result<DistanceCall, Unsupported> {
        if let Token::Number(digits) = self.peek() {
            self.at += 1;
            if matches!(self.peek(), Token::Symbol(sign) if !b",;".contains(&sign)) {
                return Err(Unsupported::SortKey);
            }
            let number = String::from_utf8_lossy(digits)
                .parse()
                .or(Err(Unsupported::SortKey))?;
            let listed = selected
                .iter()
                .find(|listed| listed.position == Some(number));
            return Ok(listed.ok_or(Unsupported::Position)?.call.clone());
        }
        let key = self.enclosed(|inner| {
            if inner.is_at_call(DISTANCES) {
                return inner.distance(owner);
            }
            let name = Some(inner.name()?.to_lowercase());
            let listed = selected.iter().find(|listed| listed.alias == name)?;
            Some(listed.call.clone())
        });
        key.ok_or_else(|| {
            while self.symbol(b'(').is_some() {}
            if self.is_at_call(DISTANCES) && self.distance(owner).is_none() {
                Unsupported::Arguments
            } else {
                Unsupported::SortKey
            }
        })
    }

    fn distance(&mut self, owner: Owner<'_>) -> Option<DistanceCall> {
        self.word(DISTANCES)?;
        self.symbol(b'(')?;
        let leading = self.enclosed(Self::argument);
        if leading.is_some() {
            self.symbol(b',')?;
        }
        let column = self.enclosed(|inner| inner.column(owner))?;
        let (argument, is_converted) = leading.or_else(|| {
            self.symbol(b',')?;
            self.enclosed(Self::argument)
        })?;
        let metric = match self.symbol(b',') {
            Some(()) => {
                let name = self.enclosed(Self::constant)?;
                Some(String::from_utf8_lossy(&name).to_ascii_uppercase())
            }
            None => None,
        };
        self.symbol(b')')?;
        Some(DistanceCall {
            column,
            argument,
            is_converted,
            metric,
        })
    }

    /// A constant, and whether a conversion encloses it.
    fn argument(&mut self) -> Option<(Vec<u8>, bool)> {
        if self.word(CONVERSIONS).is_none() {
            return Some((self.constant()?, false));
        }
        self.symbol(b'(')?;
        let text = self.enclosed(Self::constant)?;
        self.symbol(b')').map(|()| (text, true))
    }

    fn column(&mut self, owner: Owner<'_>) -> Option<String> {
        let path = self.path()?;
        let (column, qualifiers) = path.split_last()?;
        let is_own = match qualifiers {
            [] => true,
            [table] => table == owner.name,
            [schema, table] => schema == owner.schema && table == owner.name,
            _ => false,
        };
        is_own.then(|| column.to_lowercase())
    }
}
