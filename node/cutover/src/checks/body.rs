//! Finds the names and operators in the body of an SQL or PL/pgSQL function. Pure.
//!
//! A name counts only where the grammar leaves no doubt about its kind. So a variable, a column or
//! a comment is never taken for the function or table of the same name.

use std::collections::BTreeSet;

use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};
use serde::Deserialize;

/// The characters of operators (PostgreSQL's manual, "Lexical Structure").
const OPERATOR_CHARACTERS: &[u8] = b"+-*/<>=~!@#%^&|`?";

/// The functions whose first of several arguments is a text search configuration or dictionary.
const TEXT_SEARCH: [&str; 8] = [
    "phraseto_tsquery",
    "plainto_tsquery",
    "to_tsquery",
    "to_tsvector",
    "ts_headline",
    "ts_lexize",
    "unaccent",
    "websearch_to_tsquery",
];

/// A class of objects that the search path finds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Function,
    Type,
    Relation,
    Collation,
    TextSearch,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Reference {
    pub(super) kind: Kind,
    pub(super) schema: Option<String>,
    pub(super) name: String,
}

/// An operator without a schema. An operand is given if it is a bare name or a `$n`.
pub(super) struct Operation {
    pub(super) operator: String,
    pub(super) left: Option<String>,
    pub(super) right: Option<String>,
}

#[derive(Default)]
pub(super) struct Body {
    pub(super) references: Vec<Reference>,
    pub(super) operations: Vec<Operation>,
}

#[derive(PartialEq, Eq)]
enum Token {
    /// An unquoted name or a keyword, in lower case.
    Word(String),
    Quoted(String),
    /// The value of a string constant.
    Text(String),
    Operator(String),
    /// Punctuation, a number or a `$n`.
    Other(String),
}

/// The state of the statement, or of one pair of parentheses in the statement.
#[derive(Default)]
struct Level<'a> {
    /// The word before the opening parenthesis.
    opener: &'a str,
    is_in_from: bool,
}

struct Tokens(Vec<Token>);

impl Body {
    /// `keywords` are the words that cannot name a function or a type without quotes.
    pub(super) fn read(source: &str, keywords: &BTreeSet<String>) -> Self {
        let mut body = Self::default();
        for statement in body.scan(&Tokens::of(source), keywords) {
            body.scan(&Tokens::of(&statement), keywords);
        }
        body
    }

    /// Adds the references and operations, and returns the strings of the `EXECUTE` statements.
    fn scan(&mut self, tokens: &Tokens, keywords: &BTreeSet<String>) -> Vec<String> {
        let queries = tokens.with_queries();
        let mut executed = Vec::new();
        let mut level = Level::default();
        let mut outer = Vec::new();
        // The position of the variable that a DECLARE section is declaring.
        let mut variable = None;
        let mut is_in_execute = false;
        for (at, token) in tokens.0.iter().enumerate() {
            match token {
                Token::Text(text) if is_in_execute && tokens.kind_of_text(at).is_none() => {
                    executed.push(text.clone());
                }
                Token::Text(text) => self.references.extend(
                    (tokens.kind_of_text(at))
                        .and_then(|kind| Reference::new(kind, &Tokens::of(text).path(0))),
                ),
                Token::Operator(operator) => self.operations.extend(tokens.operation(at, operator)),
                Token::Word(_) | Token::Quoted(_) if tokens.before(at, 1) != "." => {
                    let found = tokens.reference(at, &level, variable);
                    self.references.extend(found.filter(|reference| {
                        let name = reference.name.as_str();
                        let is_keyword = matches!(token, Token::Word(_)) && keywords.contains(name);
                        reference.schema.is_some() || !(is_keyword || queries.contains(name))
                    }));
                }
                _ => {}
            }
            match tokens.text(at) {
                "(" | "[" => {
                    let inner = Level {
                        opener: tokens.before(at, 1),
                        is_in_from: false,
                    };
                    outer.push(std::mem::replace(&mut level, inner));
                }
                ")" | "]" => level = outer.pop().unwrap_or_default(),
                "from" => {
                    let is_call =
                        matches!(level.opener, "extract" | "overlay" | "substring" | "trim");
                    level.is_in_from |= !is_call && tokens.before(at, 1) != "distinct";
                }
                "declare" => variable = Some(at + 1),
                "begin" => variable = None,
                "execute" => is_in_execute = true,
                ";" => {
                    variable = variable.map(|_| at + 1);
                    level.is_in_from = false;
                    is_in_execute = false;
                }
                "using" | "loop" if is_in_execute => is_in_execute = false,
                "for" | "group" | "having" | "into" | "limit" | "loop" | "order" | "returning"
                | "select" | "values" | "where" | "window" => level.is_in_from = false,
                _ => {}
            }
        }
        executed
    }
}

impl Reference {
    fn new(kind: Kind, path: &[&str]) -> Option<Self> {
        let (name, qualifiers) = path.split_last()?;
        Some(Self {
            kind,
            schema: qualifiers.last().map(|schema| (*schema).into()),
            name: (*name).into(),
        })
    }
}

impl Tokens {
    fn of(source: &str) -> Self {
        let mut tokens = Vec::new();
        let mut last_end = 0;
        for lexeme in lexemes(Dialect::Pgsql, source) {
            let is_adjacent = lexeme.span.start == last_end;
            last_end = lexeme.span.end;
            let text = source.get(lexeme.span).unwrap_or_default();
            let is_operator = match lexeme.kind {
                LexemeKind::Symbol(byte) => OPERATOR_CHARACTERS.contains(&byte),
                _ => false,
            };
            match (tokens.last_mut().filter(|_| is_adjacent), lexeme.kind) {
                (Some(Token::Other(last)), _) if last == ":" && matches!(text, ":" | "=") => {
                    last.push_str(text);
                }
                (Some(Token::Operator(last)), _) if is_operator => last.push_str(text),
                _ if is_operator => tokens.push(Token::Operator(text.into())),
                (_, LexemeKind::Word) => tokens.push(Token::Word(text.to_ascii_lowercase())),
                (_, LexemeKind::Quoted) => tokens.push(Token::Quoted(unquoted(text, "\""))),
                (_, LexemeKind::String) => tokens.push(Token::Text(unquoted(text, "'"))),
                _ => tokens.push(Token::Other(text.into())),
            }
        }
        Self(tokens)
    }

    /// The word or the symbol at a position; empty for anything quoted, and past the end.
    fn text(&self, at: usize) -> &str {
        match self.0.get(at) {
            Some(Token::Word(text) | Token::Operator(text) | Token::Other(text)) => text,
            _ => "",
        }
    }

    fn before(&self, at: usize, distance: usize) -> &str {
        at.checked_sub(distance).map_or("", |at| self.text(at))
    }

    fn name(&self, at: usize) -> Option<&str> {
        match self.0.get(at)? {
            Token::Word(name) | Token::Quoted(name) => Some(name),
            _ => None,
        }
    }

    /// The parts of the dotted name that begins at a position.
    fn path(&self, mut at: usize) -> Vec<&str> {
        let mut parts = Vec::new();
        while let Some(name) = self.name(at) {
            parts.push(name);
            if self.text(at + 1) != "." {
                break;
            }
            at += 2;
        }
        parts
    }

    /// The names that `WITH` defines: `name [(columns)] AS [[NOT] MATERIALIZED] (`.
    fn with_queries(&self) -> BTreeSet<&str> {
        let defines = |at: &usize| {
            let mut next = at + 1;
            if self.text(next) == "(" {
                next += 1;
                while self.name(next).is_some() || self.text(next) == "," {
                    next += 1;
                }
                next += 1;
            }
            self.text(next) == "as" && matches!(self.text(next + 1), "(" | "materialized" | "not")
        };
        let positions = (0..self.0.len()).filter(defines);
        positions.filter_map(|at| self.name(at)).collect()
    }

    /// The object that the name at a position stands for, if the position tells its kind.
    fn reference(
        &self,
        at: usize,
        level: &Level<'_>,
        variable: Option<usize>,
    ) -> Option<Reference> {
        let mut path = self.path(at);
        let end = at + 2 * path.len() - 1;
        let previous = self.before(at, 1);
        let is_declared_type = variable.is_some_and(|variable| {
            at == variable + 1 + usize::from(self.text(variable + 1) == "constant")
        });
        let kind = match (self.text(end), self.text(end + 1)) {
            ("%", "rowtype") => Kind::Relation,
            ("%", "type") => {
                path.pop();
                Kind::Relation
            }
            _ if is_declared_type && matches!(self.text(at), "alias" | "cursor") => return None,
            _ if is_declared_type || previous == "::" => Kind::Type,
            _ if previous == "as" && level.opener == "cast" => Kind::Type,
            _ if previous == "collate" => Kind::Collation,
            _ if previous == "into" && self.before(at, 2) == "insert" => Kind::Relation,
            ("(", _) if previous != "as" => Kind::Function,
            _ if previous == "from" && self.before(at, 2) == "distinct" => return None,
            _ if level.is_in_from && matches!(previous, "from" | "join" | "only" | ",") => {
                Kind::Relation
            }
            _ => return None,
        };
        Reference::new(kind, &path)
    }

    /// The kind of object that the string at a position names, as in `'english'::regconfig`.
    fn kind_of_text(&self, at: usize) -> Option<Kind> {
        let mut cast = at + 2;
        if self.text(cast) == "pg_catalog" {
            cast += 2;
        }
        let function = if self.before(at, 1) == "(" {
            self.before(at, 2)
        } else {
            ""
        };
        match (self.text(at + 1), self.text(cast)) {
            ("::", "regclass") => Some(Kind::Relation),
            ("::", "regconfig" | "regdictionary") => Some(Kind::TextSearch),
            ("::", "regproc" | "regprocedure") => Some(Kind::Function),
            ("::", "regtype") => Some(Kind::Type),
            (",", _) if TEXT_SEARCH.contains(&function) => Some(Kind::TextSearch),
            _ if matches!(function, "currval" | "nextval" | "setval") => Some(Kind::Relation),
            _ => None,
        }
    }

    fn operation(&self, at: usize, operator: &str) -> Option<Operation> {
        let is_attribute = operator == "%" && matches!(self.text(at + 1), "type" | "rowtype");
        if is_attribute || self.before(at, 1) == "." {
            return None;
        }
        let operand = |at: usize| {
            let parameter = Some(self.text(at)).filter(|text| text.starts_with('$'));
            self.name(at).or(parameter).map(String::from)
        };
        // PL/pgSQL also assigns with `=`.
        let is_equals = operator == "=";
        let is_left_bare = match self.before(at, 2) {
            "." | "::" => false,
            ";" | "begin" | "else" | "loop" | "then" => !is_equals,
            _ => true,
        };
        let is_right_bare = !is_equals && !matches!(self.text(at + 2), "." | "::" | "(" | "[");
        Some(Operation {
            operator: operator.into(),
            left: at.checked_sub(1).filter(|_| is_left_bare).and_then(operand),
            right: operand(at + 1).filter(|_| is_right_bare),
        })
    }
}

/// The text between the quotes, which may have a prefix or be dollar quotes.
fn unquoted(text: &str, quote: &str) -> String {
    if let Some(rest) = text.strip_prefix('$') {
        let (tag, rest) = rest.split_once('$').unwrap_or_default();
        return rest
            .strip_suffix(&format!("${tag}$"))
            .unwrap_or(rest)
            .into();
    }
    let (_, rest) = text.split_once(quote).unwrap_or_default();
    let inner = rest.strip_suffix(quote).unwrap_or(rest);
    inner.replace(&quote.repeat(2), quote)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(source: &str) -> Body {
        Body::read(source, &["as", "cast", "extract"].map(String::from).into())
    }

    #[test]
    fn a_name_counts_only_where_its_kind_is_certain() {
        for (source, expected) in [
            ("F(s.\"G\"(x)) /* h() */ 'i()'", "Function f, Function s.G"),
            ("x::t, cast(y AS s.u), z AS v", "Type t, Type s.u"),
            (
                "DECLARE a t; b CONSTANT u := c; d r.k%TYPE; e ALIAS FOR $1; BEGIN f g; END",
                "Type t, Type u, Relation r",
            ),
            (
                "SELECT a, b FROM t x JOIN u ON k, v ORDER BY c, d",
                "Relation t, Relation u, Relation v",
            ),
            ("extract(day FROM t), a IS DISTINCT FROM u, v", ""),
            ("WITH t (a, b) AS (SELECT) SELECT FROM t", ""),
            (
                "s.unaccent('d', 'x'), 's.c'::regconfig, s.unaccent('y')",
                "Function s.unaccent, TextSearch d, TextSearch s.c, Type regconfig, Function s.unaccent",
            ),
            ("EXECUTE $q$SELECT f()$q$ USING 'g()'; 'h()'", "Function f"),
            ("a. ) ] \"open", ""),
        ] {
            let names = read(source).references.into_iter().map(|reference| {
                let schema = reference.schema.map(|schema| schema + ".");
                let schema = schema.unwrap_or_default();
                format!("{:?} {schema}{}", reference.kind, reference.name)
            });
            assert_eq!(Vec::from_iter(names).join(", "), expected, "{source}");
        }
    }

    #[test]
    fn an_assignment_and_a_qualified_operator_have_no_operands() {
        let body = read("BEGIN a := b; c = d; RETURN $1->>e AND f OPERATOR(s.?) g AND h.i @> j::t");
        let operations = body.operations.iter().map(|operation| {
            let left = operation.left.as_deref().unwrap_or("_");
            let right = operation.right.as_deref().unwrap_or("_");
            format!("{left} {} {right}", operation.operator)
        });
        assert_eq!(Vec::from_iter(operations), ["_ = _", "$1 ->> e", "_ @> _"]);
    }
}
