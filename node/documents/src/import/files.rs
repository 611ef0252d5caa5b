//! Configuration files that include other files.

use std::io;
use std::path::{Path, PathBuf};

use quorumsql_host::programs::file_below;
use quorumsql_host::user_file::{self, FileError};

use super::ImportError;
use crate::DocumentError;

/// The most bytes of a file together with its includes.
const MAX_BYTES: usize = 64 << 20;
/// The deepest nesting of includes, as in libconfig and PgBouncer.
const MAX_INCLUDE_DEPTH: usize = 10;
/// The most includes in total. A file counts each time it is included.
const MAX_INCLUDES: usize = 1000;

/// Which files an import may open.
#[derive(Clone, Copy)]
pub enum FileScope<'a> {
    /// Every file that the user can read (`ctl`).
    Anywhere,
    /// Only files below this directory, after links and `..` are resolved (the admin ports).
    Below(&'a Path),
}

/// A file's text with its includes expanded.
#[derive(Default)]
pub(super) struct SourceText {
    pub(super) text: String,
    /// The number of lines in `text`.
    line_count: usize,
    /// The parts of `text`, in order.
    parts: Vec<Part>,
    includes: usize,
    bytes_read: usize,
}

/// Consecutive lines of one file.
struct Part {
    file: PathBuf,
    /// The number of the part's first line in the file.
    first_in_file: usize,
    /// The number of the part's first line in the whole text.
    first_in_text: usize,
}

impl SourceText {
    /// Reads `path`. A line that begins with `directive` is replaced by the named file, whose path
    /// is relative to the including file.
    pub(super) fn read(
        path: &Path,
        directive: &str,
        scope: FileScope<'_>,
    ) -> Result<Self, ImportError> {
        let mut source = Self::default();
        let text = read(path, scope)?;
        source.bytes_read = text.len();
        source.append(path, &text, directive, scope, 0)?;
        Ok(source)
    }

    fn append(
        &mut self,
        path: &Path,
        text: &str,
        directive: &str,
        scope: FileScope<'_>,
        depth: usize,
    ) -> Result<(), ImportError> {
        self.begin_part(path, 1);
        if !text.contains(directive) {
            self.push(text);
            return Ok(());
        }
        for (line, number) in text.split_inclusive('\n').zip(1..) {
            let Some(name) = line.trim_start().strip_prefix(directive) else {
                self.push(line);
                continue;
            };
            let included = path.with_file_name(name.split('"').nth(1).unwrap_or(name.trim()));
            let text = self.include(&included, scope, depth).map_err(|problem| {
                ImportError::Content(path.to_owned(), DocumentError::syntax(number, problem))
            })?;
            self.append(&included, &text, directive, scope, depth + 1)?;
            self.begin_part(path, number + 1);
        }
        Ok(())
    }

    /// Reads an included file, within the limits on depth, number and size.
    fn include(
        &mut self,
        path: &Path,
        scope: FileScope<'_>,
        depth: usize,
    ) -> Result<String, String> {
        self.includes += 1;
        if depth == MAX_INCLUDE_DEPTH {
            return Err(format!(
                "includes are nested too deeply: more than {MAX_INCLUDE_DEPTH} levels"
            ));
        }
        if self.includes > MAX_INCLUDES {
            return Err(format!("more than {MAX_INCLUDES} includes"));
        }
        let text = read(path, scope).map_err(|error| error.to_string())?;
        self.bytes_read += text.len();
        if self.bytes_read > MAX_BYTES {
            return Err(format!(
                "the files are larger than {} MiB together",
                MAX_BYTES >> 20
            ));
        }
        Ok(text)
    }

    fn begin_part(&mut self, file: &Path, first_in_file: usize) {
        self.parts.push(Part {
            file: file.to_owned(),
            first_in_file,
            first_in_text: self.line_count + 1,
        });
    }

    /// Adds whole lines.
    fn push(&mut self, lines: &str) {
        self.text.push_str(lines);
        self.line_count += lines.matches('\n').count();
        if !lines.is_empty() && !lines.ends_with('\n') {
            self.push("\n");
        }
    }

    /// The file and the line that a line of `text` came from.
    fn origin(&self, line: usize) -> (&Path, usize) {
        let line = line.min(self.line_count).max(1);
        let part = &self.parts[self
            .parts
            .partition_point(|part| part.first_in_text <= line)
            - 1];
        (&part.file, part.first_in_file + line - part.first_in_text)
    }

    /// A line of `text` as `FILE: line N`, for a finding.
    pub(super) fn place(&self, line: usize) -> String {
        let (file, line) = self.origin(line);
        format!("{}: line {line}", file.display())
    }

    /// Adds the original file and line to an error in `text`.
    pub(super) fn locate(&self, mut error: DocumentError) -> ImportError {
        let mut file = self.parts[0].file.as_path();
        if let DocumentError::Syntax { line, .. } = &mut error {
            (file, *line) = self.origin(*line);
        }
        ImportError::Content(file.to_owned(), error)
    }
}

/// Reads one file, if `scope` allows that.
pub(super) fn read(path: &Path, scope: FileScope<'_>) -> Result<String, ImportError> {
    let allowed = match scope {
        FileScope::Anywhere => Ok(path.to_owned()),
        FileScope::Below(directory) => file_below(directory, path).ok_or_else(|| {
            FileError::Io(io::Error::other(format!(
                "it is missing, or not a file below [node] import_dir ({})",
                directory.display()
            )))
        }),
    };
    allowed
        .and_then(|file| user_file::read(&file, MAX_BYTES))
        .map_err(|error| ImportError::File(path.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_included_file_and_circles_end() {
        let directory = tempfile::tempdir().unwrap();
        let outer = directory.path().join("outer");
        let inner = directory.path().join("inner");
        std::fs::write(&outer, "a\n @include \"inner\"\nd").unwrap();
        std::fs::write(&inner, "b\nc\n").unwrap();
        let source = SourceText::read(&outer, "@include", FileScope::Anywhere).unwrap();
        assert_eq!(source.text, "a\nb\nc\nd\n");
        assert!(
            source
                .locate(DocumentError::syntax(3, "wrong"))
                .to_string()
                .ends_with("/inner: line 2: wrong")
        );
        assert!(source.place(4).ends_with("/outer: line 3"));
        std::fs::write(&inner, "@include outer").unwrap();
        assert!(
            SourceText::read(&outer, "@include", FileScope::Anywhere)
                .is_err_and(|error| error.to_string().contains("nested too deeply"))
        );
    }
}
