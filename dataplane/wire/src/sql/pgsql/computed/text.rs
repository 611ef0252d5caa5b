//! The values of expressions, with marks in place of their unknown parts. The lexer reads all marks
//! as letters.

/// Marks any text from an argument or a table.
pub(super) const ANY_TEXT: char = '\u{e000}';
/// Marks such a text that is quoted as a name.
pub(super) const ANY_NAME: char = '\u{e001}';
/// Marks such a text whose apostrophes are doubled.
pub(super) const ANY_VALUE: char = '\u{e002}';
/// Marks a number, a date or the name of an existing object.
pub(super) const NO_CODE: char = '\u{e003}';

pub(super) const FOREIGN: [char; 3] = [ANY_TEXT, ANY_NAME, ANY_VALUE];
pub(super) const MARKS: [char; 4] = [ANY_TEXT, ANY_NAME, ANY_VALUE, NO_CODE];

/// The texts that an expression may yield.
#[derive(Clone, Default)]
pub(super) struct Text {
    /// Only this text is continued to the end, because the combinations of all branches would be too
    /// many.
    pub(super) main: String,
    others: Vec<String>,
}

impl Text {
    pub(super) fn of(text: impl Into<String>) -> Self {
        Self {
            main: text.into(),
            others: Vec::new(),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &String> {
        self.others.iter().chain([&self.main])
    }

    pub(super) fn size(&self) -> usize {
        self.all().map(|text| text.len() + 1).sum()
    }

    pub(super) fn has(&self, marks: &[char]) -> bool {
        self.all().any(|text| text.contains(marks))
    }

    /// Keeps another text, if it has a computed part or `format()` may give it one.
    fn keep(&mut self, text: String) {
        let is_open = text.contains(MARKS) || text.contains('%');
        if is_open && self.all().all(|known| *known != text) {
            self.others.push(text);
        }
    }

    /// The texts of both, where those of `self` are preferred.
    pub(super) fn or(mut self, mut other: Self) -> Self {
        if self.main.is_empty() {
            std::mem::swap(&mut self.main, &mut other.main);
        }
        other.others.into_iter().for_each(|text| self.keep(text));
        self.keep(other.main);
        self
    }

    /// The bytes that [`Self::append`] copies or compares.
    pub(super) fn cost_of_append(&self, next: &Self) -> usize {
        let per_text = self.size() + next.size();
        next.size() + next.others.len() * per_text + self.others.len() * (next.main.len() + 1)
    }

    pub(super) fn append(&mut self, next: &Self) {
        // What follows a computed name tells whether it is called.
        let is_at_mark = |text: &&mut String| text.trim_end().ends_with(MARKS);
        (self.others.iter_mut().filter(is_at_mark)).for_each(|text| text.push_str(&next.main));
        for other in &next.others {
            self.keep(format!("{}{other}", self.main));
        }
        self.main.push_str(&next.main);
    }

    /// The text as one name. Like `quote_ident()`, this leaves a simple name without quotes.
    pub(super) fn as_name(&self) -> Self {
        let is_in_name =
            |next: char| next.is_alphanumeric() || next == '_' || MARKS.contains(&next);
        if self.others.is_empty() && self.main.chars().all(is_in_name) {
            Self::of(self.main.replace(FOREIGN, &ANY_NAME.to_string()))
        } else {
            Self::of(if self.has(&FOREIGN) {
                ANY_NAME
            } else {
                NO_CODE
            })
        }
    }

    /// The text as a string constant.
    pub(super) fn as_literal(&self) -> Self {
        let inside = if self.has(&FOREIGN) { ANY_VALUE } else { '0' };
        Self::of(format!("'{inside}'"))
    }
}
