//! Evaluates the expressions of a body.

use super::Body;
use super::text::{ANY_TEXT, FOREIGN, MARKS, NO_CODE, Text};
use crate::sql::code::Cursor;
use crate::sql::keyword::is_among;
use crate::sql::pgsql::code::closing;
use crate::sql::pgsql::{composed, functions};
use crate::sql::token::Token;

/// The bytes that the evaluation of a token counts as.
pub(super) const TOKEN_COST: usize = 16;
/// The deepest nesting of an expression. A body that has more counts as running any code.
const MAX_DEPTH: usize = 32;

/// The types whose values are no code. A `regprocedure` reads like a call.
pub(super) const VALUE_TYPES: &str = "bigint bool boolean date decimal double float float4 float8 \
    inet int int2 int4 int8 integer interval numeric oid real regclass regnamespace regproc regrole \
    regtype smallint time timestamp timestamptz uuid";
/// The functions whose results are no code, whatever their arguments.
const VALUE_FUNCTIONS: &str = "abs array_length ascii avg cardinality ceil char_length \
    clock_timestamp count current_database current_schema date date_part date_trunc extract floor \
    format_type gen_random_uuid hashtext length make_date md5 mod nextval now pg_backend_pid \
    pg_get_serial_sequence pg_typeof random round strpos sum to_date to_hex to_number to_regclass \
    to_timestamp trunc txid_current";
/// The functions that remove the characters which their later arguments name.
const REMOVING_FUNCTIONS: &str = "btrim ltrim regexp_replace replace rtrim translate trim";
/// The words that add nothing to the text of an expression.
const FILLERS: &str = "array both distinct leading select trailing";
/// The words that end an expression.
const AFTER_EXPRESSION: &str = "as else end for from into limit loop order then using when where";
impl<'w> Body<'w> {
    fn append(&mut self, text: &mut Text, next: &Text) -> Option<()> {
        self.spend(text.cost_of_append(next))?;
        text.append(next);
        Some(())
    }

    /// Evaluates the expression at `here`, and returns the position after it. Every operator counts
    /// as `||`.
    pub(super) fn expression(&mut self, mut here: Cursor<'w>) -> Option<(Text, Cursor<'w>)> {
        self.depth += 1;
        (self.depth <= MAX_DEPTH).then_some(())?;
        let mut text = Text::default();
        loop {
            self.spend(TOKEN_COST)?;
            match here.token(0) {
                Token::Symbol(b',' | b';' | b')' | b']') => break,
                _ if is_among(here.word(0), AFTER_EXPRESSION) => break,
                _ if is_among(here.word(0), FILLERS) => here = here.after(1),
                Token::Symbol(symbol) if !b"([$".contains(&symbol) => here = here.after(1),
                _ => {
                    let (operand, next) = self.operand(here)?;
                    let (operand, next) = with_suffixes(operand, next);
                    self.spend(next.at - here.at)?;
                    self.append(&mut text, &operand)?;
                    here = next;
                }
            }
        }
        self.depth -= 1;
        Some((text, here))
    }

    /// Evaluates the expressions of a list.
    pub(super) fn list(&mut self, here: Cursor<'w>) -> Option<Vec<Text>> {
        let columns = self.columns(here)?.into_iter();
        Some(columns.map(|(_, text)| text).collect())
    }

    /// Like [`Self::list`], with the name that each expression has as a column.
    pub(super) fn columns(&mut self, mut here: Cursor<'w>) -> Option<Vec<(&'w str, Text)>> {
        let mut columns = Vec::new();
        loop {
            let (text, end) = self.expression(here)?;
            let (name, end) = match end.word(0) {
                "as" => (end.name(1), end.after(2)),
                _ => (here.name(if here.is(1, b'.') { 2 } else { 0 }), end),
            };
            columns.push((name.unwrap_or_default(), text));
            if !end.is(0, b',') {
                return Some(columns);
            }
            here = end.after(1);
        }
    }

    fn either(&mut self, texts: Vec<Text>) -> Option<Text> {
        let mut all = Text::default();
        for text in texts {
            self.spend(all.size() + text.size())?;
            all = all.or(text);
        }
        Some(all)
    }

    fn operand(&mut self, here: Cursor<'w>) -> Option<(Text, Cursor<'w>)> {
        let next = here.after(1);
        let text = match here.token(0) {
            Token::String(inside) => {
                let mut value = Vec::new();
                composed::unquote(here.text()[0], inside, &mut value);
                Text::of(String::from_utf8_lossy(&value))
            }
            Token::Number(_) => Text::of("0"),
            Token::Symbol(b'$') => self.variable(&String::from_utf8_lossy(here.text()))?,
            Token::Symbol(open) => {
                let texts = self.list(next)?;
                let end = if open == b'(' {
                    closing(here)?
                } else {
                    here.nearby().find(|end| end.is(0, b']'))?
                };
                return Some((self.either(texts)?, end.after(1)));
            }
            _ if here.word(0) == "case" => return self.case(next),
            _ if here.word(0) == "pg_catalog" && next.is(0, b'.') => {
                return Some((Text::default(), next.after(1)));
            }
            _ if is_among(here.word(0), VALUE_TYPES) && next.string(0).is_some() => {
                return Some((Text::of(NO_CODE), next.after(1)));
            }
            _ if next.is(0, b'(') => {
                let end = closing(next)?;
                return Some((self.call(here, end)?, end.after(1)));
            }
            _ if next.is(0, b'.') => {
                let [row, field] = [0, 2].map(|offset| here.name(offset).unwrap_or_default());
                return Some((self.variable(&format!("{row}.{field}"))?, here.after(3)));
            }
            _ => {
                let name = here.name(0).unwrap_or_default();
                self.target.take_if(|target| *target == name);
                self.variable(name)?
            }
        };
        Some((text, next))
    }

    /// Evaluates the results of a CASE, whose first word is before `here`.
    fn case(&mut self, mut here: Cursor<'w>) -> Option<(Text, Cursor<'w>)> {
        let mut results = Vec::new();
        loop {
            let (text, end) = self.expression(here)?;
            if is_among(here.word(-1), "else then") {
                results.push(text);
            }
            if end.is(0, b';') {
                return None;
            }
            here = end.after(1);
            if end.word(0) == "end" {
                return Some((self.either(results)?, here));
            }
        }
    }

    /// Evaluates the call of the function at `here`, whose arguments end at `end`.
    fn call(&mut self, here: Cursor<'w>, end: Cursor<'w>) -> Option<Text> {
        let name = here.name(0).unwrap_or_default();
        let mut arguments = self.list(here.after(2))?;
        // The list ends before the operand of `trim(… FROM …)`.
        let from = here.until(end).rest().find(|next| next.word(0) == "from");
        if let Some(from) = from.filter(|_| name == "trim") {
            arguments.insert(0, self.expression(here.after(from.at + 1))?.0);
        }
        let is_cast_to_value = end.word(-2) == "as" && is_among(end.word(-1), VALUE_TYPES);
        let fetches_text = name.starts_with("pg_")
            || name.starts_with("current_")
            || name.ends_with("_description");
        let is_builtin =
            functions::is_harmless(name.as_bytes()) || functions::is_grammar(name.as_bytes(), b"");
        let later_have = |marks: &[char]| arguments[1..].iter().any(|text| text.has(marks));
        let removes_quotes = is_among(name, REMOVING_FUNCTIONS)
            && arguments[0].has(&FOREIGN)
            && arguments.get(1).is_some_and(|text| text.has(&['\'', '"']));
        match name {
            "quote_literal" | "quote_nullable" => Some(arguments[0].as_literal()),
            "quote_ident" => Some(arguments[0].as_name()),
            // The format's own text passes into the result.
            "to_char" if !later_have(&FOREIGN) => Some(Text::of(NO_CODE)),
            "chr" if arguments[0].has(&MARKS) => Some(Text::of(ANY_TEXT)),
            _ if removes_quotes => Some(Text::of(ANY_TEXT)),
            "replace" if arguments.len() == 3 && !later_have(&[ANY_TEXT]) => {
                let mut texts = Vec::new();
                for template in arguments[0].all() {
                    texts.push(self.replace(template, &arguments[1].main, &arguments[2])?);
                }
                texts.reverse();
                self.either(texts)
            }
            "format" => {
                let mut texts = Vec::new();
                for template in arguments[0].all() {
                    texts.push(self.format(template, &arguments[1..])?);
                }
                texts.reverse();
                self.either(texts)
            }
            "concat" | "concat_ws" => {
                let separator = (name == "concat_ws").then(|| arguments.remove(0));
                let mut text = Text::default();
                for part in arguments
                    .iter()
                    .flat_map(|part| [Some(part), separator.as_ref()])
                {
                    self.append(&mut text, part.unwrap_or(&Text::default()))?;
                }
                Some(text)
            }
            _ if is_among(name, VALUE_FUNCTIONS) || is_cast_to_value => Some(Text::of(NO_CODE)),
            _ if is_builtin && !fetches_text => self.either(arguments),
            _ => Some(Text::of(ANY_TEXT)),
        }
    }

    fn replace(&mut self, template: &str, pattern: &str, replacement: &Text) -> Option<Text> {
        let mut pieces = template.split(pattern);
        let mut text = Text::of(pieces.next().unwrap_or_default());
        for piece in pieces {
            self.append(&mut text, replacement)?;
            self.append(&mut text, &Text::of(piece))?;
        }
        self.spend(template.len())?;
        Some(text)
    }

    /// Fills the specifiers of `template`: `%[position$][flags][width]type` (manual, "format").
    fn format(&mut self, template: &str, arguments: &[Text]) -> Option<Text> {
        let unknown = Text::of(ANY_TEXT);
        let mut text = Text::default();
        let mut rest = template;
        let mut position = 0_usize;
        while let Some((before, specifier)) = rest.split_once('%') {
            let is_option = |next: char| next.is_ascii_digit() || "$-*".contains(next);
            let mut after = specifier.trim_start_matches(is_option).chars();
            let options = &specifier[..specifier.len() - after.as_str().len()];
            let kind = after.next();
            rest = after.as_str();
            self.append(&mut text, &Text::of(before))?;
            if kind == Some('%') {
                text.main.push('%');
                continue;
            }
            let given = (options.split_once('$')).and_then(|(number, _)| number.parse().ok());
            position = given.unwrap_or(position.saturating_add(1));
            // A width of `*` takes an argument too.
            let argument = arguments.get(position.wrapping_sub(1));
            let argument = argument.filter(|_| !options.contains('*'));
            let argument = argument.unwrap_or(&unknown);
            match kind {
                Some('L') => self.append(&mut text, &argument.as_literal())?,
                Some('I') => self.append(&mut text, &argument.as_name())?,
                _ => self.append(&mut text, argument)?,
            }
        }
        self.append(&mut text, &Text::of(rest))?;
        Some(text)
    }
}

/// Applies the casts, subscripts and fields that follow an operand, and returns the position after them.
fn with_suffixes(mut text: Text, mut here: Cursor<'_>) -> (Text, Cursor<'_>) {
    loop {
        if here.is(0, b':') && here.is(1, b':') {
            if is_among(here.word(2), VALUE_TYPES) {
                text = Text::of(NO_CODE);
            }
            here = here.after(3);
        } else if here.is(0, b'[') {
            here = here.skip(|next| !next.is(0, b']') && !next.is(0, b';'));
            here = here.after(usize::from(here.is(0, b']')));
        } else {
            return (text, here);
        }
    }
}
