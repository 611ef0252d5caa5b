//! Finds the dynamic SQL whose computed parts can be code.
//!
//! The body's expressions are evaluated with marks in place of unknown values. An unquoted text can
//! end its statement and begin another, wherever it stands. It may then do what no question shows,
//! such as LOAD, and so may a function whose name is computed.

use std::collections::{HashMap, HashSet};

use super::code::closing;
use super::functions;
use super::lexer::Lexer;
use crate::sql::code::{Cursor, Word};
use crate::sql::keyword::is_among;
use crate::sql::token::Token;

/// Marks any text from an argument or a table. The lexer reads all marks as letters.
const ANY_TEXT: char = '\u{e000}';
/// Marks such a text that is quoted as a name.
const ANY_NAME: char = '\u{e001}';
/// Marks a number, a date or the name of an existing object.
const NO_CODE: char = '\u{e002}';
const MARKS: [char; 3] = [ANY_TEXT, ANY_NAME, NO_CODE];

/// The most bytes that are copied for one body. A body that needs more counts as running any code.
const BUDGET: usize = 4 << 20;
/// The bytes that the evaluation of a token counts as.
const TOKEN_COST: usize = 16;
/// The deepest nesting of an expression, with the same consequence.
const MAX_DEPTH: usize = 32;

/// The types whose values are no code.
const VALUE_TYPES: &str = "bigint bool boolean date decimal double float float4 float8 inet int \
    int2 int4 int8 integer interval numeric oid real regclass regnamespace regproc regprocedure \
    regrole regtype smallint time timestamp timestamptz uuid";
/// The functions whose results are no code, whatever their arguments.
const VALUE_FUNCTIONS: &str = "abs array_length ascii avg cardinality ceil char_length \
    clock_timestamp count current_database current_date current_schema current_timestamp \
    current_user date date_part date_trunc extract floor format_type gen_random_uuid hashtext length \
    make_date md5 mod nextval now pg_backend_pid pg_typeof random round session_user strpos sum \
    to_date to_hex to_number to_regclass to_timestamp trunc txid_current";
/// The variables that describe a trigger's event, apart from `TG_ARGV`.
const TRIGGER_VARIABLES: &str = "tg_event tg_level tg_name tg_nargs tg_op tg_relid tg_relname \
    tg_table_name tg_table_schema tg_tag tg_when";
/// The words that end an expression.
const AFTER_EXPRESSION: &str = "as else end for from into limit loop order then using when where";
/// The words before a name that a list of columns or parameters may follow.
const BEFORE_LIST: &str =
    "analyze as copy exists function into of only procedure references table view with";

/// What the dynamic SQL of a body may do beyond what its literals show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Findings {
    /// A computed part is an unquoted text, or the name of a called function.
    pub(super) runs_foreign_code: bool,
    /// A computed name may be `pg_prepared_statements`.
    pub(super) lists_statements: bool,
}

/// Examines the dynamic SQL in `words`. `values` are the arguments and the fields, such as `$1`,
/// `new.id` or `tg_argv`, that the catalog knows to hold no code.
pub(super) fn examine<'w>(words: &'w [Word<'w>], values: &str) -> Findings {
    let mut body = Body {
        values: values.split(' ').map(str::to_owned).collect(),
        ..Body::default()
    };
    // In a loop, a statement also sees what later ones have assigned.
    let is_complete = (0..2).all(|_| body.run(words).is_some());
    body.findings.runs_foreign_code |= !is_complete;
    body.findings
}

/// The texts that an expression may yield.
#[derive(Clone, Default)]
struct Text {
    /// Only this text is continued, because the combinations of all branches would be too many.
    main: String,
    others: Vec<String>,
}

impl Text {
    fn of(text: impl Into<String>) -> Self {
        Self {
            main: text.into(),
            others: Vec::new(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &String> {
        self.others.iter().chain([&self.main])
    }

    fn size(&self) -> usize {
        self.all().map(|text| text.len() + 1).sum()
    }

    /// Keeps another text, if it has a computed part or `format()` may give it one.
    fn keep(&mut self, text: String) {
        let is_open = text.contains(MARKS) || text.contains('%');
        if is_open && self.all().all(|known| *known != text) {
            self.others.push(text);
        }
    }

    /// The texts of both, where those of `self` are preferred.
    fn or(mut self, mut other: Self) -> Self {
        if self.main.is_empty() {
            std::mem::swap(&mut self.main, &mut other.main);
        }
        other.others.into_iter().for_each(|text| self.keep(text));
        self.keep(other.main);
        self
    }

    /// Whether a part comes from an argument or a table.
    fn is_foreign(&self) -> bool {
        self.all().any(|text| text.contains([ANY_TEXT, ANY_NAME]))
    }

    /// The text as one name. Like `quote_ident()`, this leaves a simple name without quotes.
    fn quoted(&self) -> Self {
        let is_in_name =
            |next: char| next.is_alphanumeric() || next == '_' || MARKS.contains(&next);
        if self.others.is_empty() && self.main.chars().all(is_in_name) {
            Self::of(self.main.replace(ANY_TEXT, &ANY_NAME.to_string()))
        } else {
            Self::of(if self.is_foreign() { ANY_NAME } else { NO_CODE })
        }
    }
}

/// The state of the evaluation. Its methods return `None` when a limit is exceeded.
#[derive(Default)]
struct Body<'w> {
    variables: HashMap<&'w str, Text>,
    /// The variables, arguments and fields whose types show that they hold no code.
    values: HashSet<String>,
    /// The variable that is being assigned, until its expression reads it.
    target: Option<&'w str>,
    spent: usize,
    depth: usize,
    findings: Findings,
}

impl<'w> Body<'w> {
    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.spent = self.spent.saturating_add(bytes);
        (self.spent <= BUDGET).then_some(())
    }

    fn run(&mut self, words: &'w [Word<'w>]) -> Option<()> {
        let mut is_declaring = false;
        // The list of the SELECT that begins the statement.
        let mut selected = None;
        let mut is_call = false;
        for here in Cursor::all(words) {
            let is_first =
                here.is(-1, b';') || is_among(here.word(-1), "begin declare else loop then");
            match if here.is(-1, b'.') { "" } else { here.word(0) } {
                "declare" => is_declaring = true,
                "begin" => is_declaring = false,
                "call" if is_first => is_call = true,
                "select" if is_first => selected = Some(here.after(1)),
                "for" | "foreach" if is_first => self.begin_loop(here.after(1))?,
                "into" if !is_among(here.word(-1), "insert merge") => {
                    let first = here.after(1).skip(|next| next.word(0) == "strict");
                    self.assign_all(first, selected.take())?;
                }
                "execute" if is_among(here.word(1), "function on procedure") => {}
                "execute" => self.execute(here.after(1))?,
                _ if here.is(0, b';') => {
                    selected = None;
                    is_call = false;
                }
                _ if is_declaring && is_first && !is_among(here.word(-1), "else then") => {
                    self.declare(here)?
                }
                // A procedure may have OUT parameters.
                _ if is_call => self.assign_all(here, None)?,
                _ if is_first => self.assign(here)?,
                _ => {}
            }
            let runs_text = |name: &str| functions::runs_text(name.as_bytes());
            if here.is(1, b'(') && here.name(0).is_some_and(runs_text) {
                for text in self.list(here.after(2))? {
                    self.judge(&text)?;
                }
            }
        }
        Some(())
    }

    fn declare(&mut self, variable: Cursor<'w>) -> Option<()> {
        let name = variable.name(0).unwrap_or_default();
        let kind = variable.after(1).skip(|next| next.word(0) == "constant");
        if is_among(kind.word(0), VALUE_TYPES) && !kind.is(1, b'.') {
            self.values.insert(name.into());
        } else {
            self.values.remove(name);
        }
        let is_before_value = |next: &Cursor<'_>| {
            next.is(0, b';') || next.is(0, b'=') || is_among(next.word(0), "default for")
        };
        let operator = kind.skip(|next| !is_before_value(next));
        let text = if operator.is(0, b';') {
            Text::default()
        } else {
            self.expression(operator.after(1))?.0
        };
        // The second pass keeps what the first has assigned.
        let earlier = self.variables.remove(name).unwrap_or_default();
        self.variables.insert(name, text.or(earlier));
        Some(())
    }

    /// Follows the statement at `variable`, if it is an assignment.
    fn assign(&mut self, variable: Cursor<'w>) -> Option<()> {
        let mut operator = variable.after(1);
        if operator.is(0, b'[') {
            operator = operator.skip(|next| !next.is(-1, b']') && !next.is(0, b';'));
            self.spend(TOKEN_COST * (operator.at - variable.at))?;
        }
        let operator = operator.skip(|next| next.is(0, b':'));
        let Some(name) = variable.name(0).filter(|_| operator.is(0, b'=')) else {
            return Some(());
        };
        let mut earlier = self.variable(name)?;
        let is_conditional = is_among(variable.word(-1), "else then");
        if is_conditional && let Some(text) = self.variables.get_mut(name) {
            // The last word may come from another branch, so nothing is glued to it.
            text.main.push(' ');
        }
        self.target = Some(name);
        let text = self.expression(operator.after(1))?.0;
        let is_continued = self.target.take().is_none();
        if is_continued && !is_conditional {
            earlier = Text::default();
        }
        self.variables.insert(name, text.or(earlier));
        Some(())
    }

    /// Assigns the expressions of the list at `selected`, or else unknown texts, to the variables
    /// of the list at `variable`.
    fn assign_all(&mut self, mut variable: Cursor<'w>, selected: Option<Cursor<'w>>) -> Option<()> {
        let mut texts = match selected {
            Some(list) => self.list(list)?.into_iter(),
            None => Vec::new().into_iter(),
        };
        while let Some(name) = variable.name(0) {
            let text = texts.next().filter(|text| !text.main.is_empty());
            let text = text.unwrap_or_else(|| Text::of(ANY_TEXT));
            let earlier = self.variable(name)?;
            self.variables.insert(name, text.or(earlier));
            if !variable.is(1, b',') {
                break;
            }
            variable = variable.after(2);
        }
        Some(())
    }

    fn begin_loop(&mut self, variable: Cursor<'w>) -> Option<()> {
        let mut head = variable.nearby().take_while(|next| next.word(0) != "loop");
        // The lexer gives the first dot of `1..9` to the number.
        let is_range = head.any(|next| {
            next.is(0, b'.') && (next.is(-1, b'.') || matches!(next.token(-1), Token::Number(_)))
        });
        if is_range {
            self.values.extend(variable.name(0).map(str::to_owned));
        }
        let source = variable.after(2);
        let selected = is_among(source.word(0), "array select").then(|| source.after(1));
        self.assign_all(variable, selected)
    }

    fn variable(&mut self, name: &str) -> Option<Text> {
        let text = match self.variables.get(name) {
            _ if self.values.contains(name) => Text::of(NO_CODE),
            Some(text) => text.clone(),
            None if is_among(name, VALUE_FUNCTIONS) => Text::of(NO_CODE),
            None if is_among(name, "false null true") => Text::default(),
            None if is_among(name, TRIGGER_VARIABLES) => Text::of(name),
            None => Text::of(ANY_TEXT),
        };
        self.spend(text.size())?;
        Some(text)
    }

    fn append(&mut self, text: &mut Text, next: &Text) -> Option<()> {
        self.spend(next.size() + next.others.len() * (text.size() + next.size()))?;
        for other in &next.others {
            text.keep(format!("{}{other}", text.main));
        }
        text.main.push_str(&next.main);
        Some(())
    }

    /// Evaluates the expression at `here`, and returns the position after it. Every operator counts
    /// as `||`.
    fn expression(&mut self, mut here: Cursor<'w>) -> Option<(Text, Cursor<'w>)> {
        self.depth += 1;
        (self.depth <= MAX_DEPTH).then_some(())?;
        let mut text = Text::default();
        loop {
            self.spend(TOKEN_COST)?;
            match here.token(0) {
                Token::Symbol(b',' | b';' | b')' | b']') => break,
                _ if is_among(here.word(0), AFTER_EXPRESSION) => break,
                _ if is_among(here.word(0), "array distinct select") => here = here.after(1),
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
    fn list(&mut self, mut here: Cursor<'w>) -> Option<Vec<Text>> {
        let mut texts = Vec::new();
        loop {
            let (text, end) = self.expression(here)?;
            texts.push(text);
            let has_alias = end.word(0) == "as" && end.is(2, b',');
            if !end.is(0, b',') && !has_alias {
                return Some(texts);
            }
            here = end.after(if has_alias { 3 } else { 1 });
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
                super::composed::unquote(here.text()[0], inside, &mut value);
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
        let is_cast_to_value = end.word(-2) == "as" && is_among(end.word(-1), VALUE_TYPES);
        let fetches_text = name.starts_with("pg_") || name.starts_with("current_");
        // The list ends before the operand of `trim(… FROM …)`.
        let mut inside = here.until(end).rest();
        let is_shown = name != "trim" || inside.all(|next| next.word(0) != "from");
        let is_builtin =
            functions::is_harmless(name.as_bytes()) || functions::is_grammar(name.as_bytes(), b"");
        match name {
            "quote_literal" | "quote_nullable" => Some(Text::of("''")),
            "quote_ident" => Some(arguments[0].quoted()),
            // The format's own text passes into the result.
            "to_char" if !arguments.iter().skip(1).any(Text::is_foreign) => Some(Text::of(NO_CODE)),
            "chr" if arguments[0].main.contains(MARKS) => Some(Text::of(ANY_TEXT)),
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
            _ if is_builtin && is_shown && !fetches_text && !name.ends_with("_description") => {
                self.either(arguments)
            }
            _ => Some(Text::of(ANY_TEXT)),
        }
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
            text.main.push_str(before);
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
                Some('L') => text.main.push_str("''"),
                Some('I') => self.append(&mut text, &argument.quoted())?,
                _ => self.append(&mut text, argument)?,
            }
        }
        text.main.push_str(rest);
        self.spend(template.len())?;
        Some(text)
    }

    fn execute(&mut self, expression: Cursor<'w>) -> Option<()> {
        let text = self.expression(expression)?.0;
        // No literal contributes to a command that GET DIAGNOSTICS gives.
        self.findings.runs_foreign_code |= text.all().any(String::is_empty);
        self.judge(&text)
    }

    /// Looks at each computed part of a text that is run.
    fn judge(&mut self, text: &Text) -> Option<()> {
        self.spend(text.size())?;
        self.findings.runs_foreign_code |= text.all().any(|text| text.contains(ANY_TEXT));
        for text in text.all().map(String::as_bytes) {
            let mut lexer = Lexer::new(text, false);
            let words = Word::all(text, || lexer.next_with_span());
            let mut clauses = Clauses::default();
            for here in Cursor::all(&words) {
                clauses.follow(here);
                self.findings.runs_foreign_code |= clauses.is_foreign_code(here);
                self.findings.lists_statements |= clauses.may_list_statements(here);
            }
        }
        Some(())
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

/// What precedes a word in its statement.
#[derive(Default)]
struct Clauses {
    has_from: bool,
    has_join: bool,
    /// The last tokens are a name after a word of [`BEFORE_LIST`], or after the ON of an index.
    is_before_list: bool,
}

impl Clauses {
    fn follow(&mut self, here: Cursor<'_>) {
        if here.is(-1, b';') {
            *self = Self::default();
        }
        self.has_from |= here.word(0) == "from";
        self.has_join |= here.word(0) == "join";
        let begins_name =
            is_among(here.word(-1), BEFORE_LIST) || here.word(-1) == "on" && !self.has_join;
        let continues_name = self.is_before_list && (here.is(0, b'.') || here.is(-1, b'.'));
        self.is_before_list = begins_name && here.name(0).is_some() || continues_name;
    }

    /// Whether a name or a number acts as code here: as a command, or as the name of a function.
    fn is_foreign_code(&self, here: Cursor<'_>) -> bool {
        // The quotes of a name do not protect the apostrophes in it.
        if let Some(inside) = here.string(0) {
            return String::from_utf8_lossy(inside).contains(ANY_NAME);
        }
        let is_called = here.is(1, b'(') && !self.is_before_list;
        here.name(0).is_some_and(|name| name.contains(MARKS)) && (here.is(-1, b';') || is_called)
    }

    fn may_list_statements(&self, here: Cursor<'_>) -> bool {
        const VIEW: &str = "pg_prepared_statements";
        let Some(name) = here.name(0).filter(|_| !here.is(1, b'.')) else {
            return false;
        };
        let start = name.split(MARKS).next().unwrap_or_default();
        let end = name.rsplit(MARKS).next().unwrap_or_default();
        let fits = name.contains(MARKS) && VIEW.starts_with(start) && VIEW.ends_with(end);
        let before = if here.is(-1, b'.') { -3 } else { -1 };
        let is_read = match here.word(before) {
            "from" => here.word(before - 1) != "delete",
            "table" => !is_among(here.word(before - 1), "alter create drop lock truncate"),
            "copy" | "join" | "only" | "using" => true,
            _ => self.has_from && (here.is(before, b',') || here.is(before, b'(')),
        };
        name == VIEW || fits && is_read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(statements: &str) -> Findings {
        let body = format!("DECLARE q text; n int := arg; parts text[]; BEGIN {statements}; END");
        let mut lexer = Lexer::new(body.as_bytes(), false);
        let words = Word::all(body.as_bytes(), || lexer.next_with_span());
        examine(&words, "new.id $2 tg_argv")
    }

    #[test]
    fn an_unquoted_text_or_a_computed_call_is_foreign_code() {
        for statements in [
            "EXECUTE arg",
            "EXECUTE TG_ARGV[0]",
            "EXECUTE 'SELECT ' || rule.expr INTO n",
            "EXECUTE 'SELECT 1; ' || $1",
            "EXECUTE format('DELETE FROM %I WHERE %s', t, cond)",
            "EXECUTE format('SELECT %2$s FROM %1$I', n, lower(arg))",
            "EXECUTE 'UPDATE t SET a = ' || new.formula",
            "EXECUTE 'SELECT * FROM ' || t || ' ' || clause",
            "EXECUTE 'SELECT * FROM t WHERE' || cond",
            "EXECUTE 'SELECT * FROM (' || query || ') s'",
            "EXECUTE 'SELECT * FROM a JOIN b ON ' || cond",
            "EXECUTE concat_ws(' ', 'SELECT', app.next_rule())",
            "EXECUTE replace('SELECT x', 'x', arg)",
            "EXECUTE 'TABLE t' || CASE WHEN a THEN ' ORDER BY ' || arg ELSE '' END",
            "q := 'DELETE FROM t'; IF a THEN q := arg; END IF; EXECUTE q",
            "q := 'TABLE t '; IF a THEN q := q || 'x'; ELSE q := q || arg; END IF; EXECUTE q",
            "IF cond IS NULL THEN cond := 'true'; END IF; EXECUTE 'SELECT ' || cond",
            "q := 'SELECT 1'; LOOP EXECUTE q; SELECT next INTO q FROM jobs; END LOOP",
            "q := 'SELECT 1'; CALL next_job(q); EXECUTE q",
            "parts := array_append(parts, arg); EXECUTE 'SELECT ' || array_to_string(parts, ',')",
            "FOR q IN SELECT expr FROM rules LOOP EXECUTE 'SELECT ' || q; END LOOP",
            "PERFORM * FROM crosstab(arg)",
            "EXECUTE 'SELECT * FROM orders' || clause",
            "EXECUTE 'INSERT INTO events_' || new.tenant || ' SELECT ($1).*' USING new",
            "EXECUTE 'DELETE FROM t WHERE v = ''' || v || ''''",
            "EXECUTE 'SELECT 1 /* ' || tag || ' */'",
            "EXECUTE 'GRANT ALL ON t TO ' || who::name",
            "EXECUTE 'TABLE log_' || to_char(now(), arg)",
            "EXECUTE 'TABLE log' || chr(n)",
            "EXECUTE format('SELECT nextval(''%I'')', arg)",
            "EXECUTE format('SELECT %I(1)', arg)",
            "EXECUTE format('SELECT * FROM %I.%I_start()', s, arg)",
            "q := 'SELECT ' || TG_ARGV[0]; q := q || '(1)'; EXECUTE q",
            &format!("q := 'a'; {} EXECUTE q", "q := q || q;".repeat(64)),
            &format!("EXECUTE {}", "(".repeat(10_000)),
        ] {
            assert!(findings(statements).runs_foreign_code, "{statements}");
        }
    }

    #[test]
    fn names_and_values_are_no_code() {
        for statements in [
            "EXECUTE format('INSERT INTO %I.%I VALUES (%L, $1)', s, t, v) USING arg",
            "EXECUTE 'SELECT ' || quote_ident(c) || ', ' || pg_catalog.quote_nullable(v)",
            "EXECUTE format('INSERT INTO %I (a) SELECT 1', 'events_' || new.tenant)",
            "q := 'INSERT INTO log_' || to_char(new.at, 'YYYY'); q := q || ' (a) TABLE t'; EXECUTE q",
            "EXECUTE 'INSERT INTO log_' || abs(hashtext(new.tenant)) % 16 || ' SELECT ($1).*'",
            "EXECUTE 'SELECT ($1).' || TG_ARGV[n + 1] || ' FROM ' || TG_TABLE_NAME",
            "EXECUTE 'DELETE FROM t WHERE id IN (' || new.id || ',' || n || ',' || $2 || ')'",
            "EXECUTE 'SELECT ' || r.id::int || ', ' || r.place::regclass::text",
            "EXECUTE 'DELETE FROM t WHERE at < ''' || arg::date || ''''",
            "EXECUTE format('CREATE INDEX %I ON %I.%I (%I)', t || ' i', s, t, c)",
            "EXECUTE format('GRANT EXECUTE ON FUNCTION %I.%I() TO %I', s, f, who)",
            "EXECUTE format('SELECT %I.total()', s)",
            "EXECUTE 'TABLE t ORDER BY v ' || CASE arg WHEN 'down' THEN 'DESC' ELSE 'ASC' END",
            "FOR i IN 1..9 LOOP EXECUTE 'SELECT ' || i; END LOOP",
            "q := 'SELECT * '; q := q || 'FROM '; q := q || quote_ident(t); EXECUTE q",
            "arg := quote_literal(arg); EXECUTE 'SELECT ' || arg",
            "SELECT string_agg(quote_ident(attname), ',') INTO q FROM a; EXECUTE 'SELECT ' || q",
        ] {
            assert!(!findings(statements).runs_foreign_code, "{statements}");
        }
    }

    #[test]
    fn only_a_name_that_fits_and_is_read_may_list_statements() {
        for (text, expected) in [
            ("format('SELECT * FROM %I.%I', s, t)", true),
            ("'SELECT * FROM a, pg_' || t", true),
            ("'TABLE pg_prepared_' || lower('STATEMENTS')", true),
            ("'SELECT * FROM log_' || t", false),
            ("format('SELECT * FROM %I', TG_TABLE_NAME)", false),
            ("format('DELETE FROM %I WHERE %I = 1', t, c)", false),
            ("format('INSERT INTO %I SELECT ($1).*', t)", false),
        ] {
            let found = findings(&format!("EXECUTE {text}"));
            assert_eq!(found.lists_statements, expected, "{text}");
        }
    }
}
