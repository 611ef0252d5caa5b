//! Configuration files that include other files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use quorumsql_host::programs::file_below;

use super::ImportError;
use crate::DocumentError;

/// Of a file with all that it includes.
const MAX_BYTES: u64 = 64 << 20;
/// As in libconfig and PgBouncer.
const MAX_INCLUDE_DEPTH: usize = 10;

/// Which files an import may open.
#[derive(Clone, Copy)]
pub enum FileScope<'a> {
    /// All that its user can read (`ctl`).
    Anywhere,
    /// Those below this directory, after links and `..` are resolved (the admin ports).
    Below(&'a Path),
}

/// A file with its includes in place.
#[derive(Default)]
pub(super) struct SourceText {
    pub(super) text: String,
    files: Vec<PathBuf>,
    /// For each line of `text`: its file, as a position in `files`, and its number there.
    origins: Vec<(usize, usize)>,
}

impl SourceText {
    /// A line that begins with `directive` is replaced by the file that it names, relative to the including file.
    pub(super) fn read(
        path: &Path,
        directive: &str,
        scope: FileScope<'_>,
    ) -> Result<Self, ImportError> {
        let mut source = Self::default();
        source.append(path, directive, scope, 0)?;
        Ok(source)
    }

    fn append(
        &mut self,
        path: &Path,
        directive: &str,
        scope: FileScope<'_>,
        depth: usize,
    ) -> Result<(), ImportError> {
        if depth > MAX_INCLUDE_DEPTH || self.text.len() as u64 > MAX_BYTES {
            return Err(ImportError::File(
                path.to_owned(),
                io::Error::other("includes are nested too deeply, or exceed 64 MiB"),
            ));
        }
        let file = self.files.len();
        self.files.push(path.to_owned());
        for (line, number) in read(path, scope)?.split_terminator('\n').zip(1..) {
            if let Some(name) = line.trim_start().strip_prefix(directive) {
                self.append(
                    &path.with_file_name(name.split('"').nth(1).unwrap_or(name.trim())),
                    directive,
                    scope,
                    depth + 1,
                )?;
            } else {
                self.text.extend([line, "\n"]);
                self.origins.push((file, number));
            }
        }
        Ok(())
    }

    /// An error in `text`, with the file and the line that it came from.
    pub(super) fn locate(&self, mut error: DocumentError) -> ImportError {
        let mut file = 0;
        if let DocumentError::Syntax { line, .. } = &mut error
            && let Some(origin) = self.origins.get(*line - 1).or(self.origins.last())
        {
            (file, *line) = *origin;
        }
        ImportError::Content(self.files[file].clone(), error)
    }
}

/// One file.
pub(super) fn read(path: &Path, scope: FileScope<'_>) -> Result<String, ImportError> {
    let allowed = match scope {
        FileScope::Anywhere => Ok(path.to_owned()),
        FileScope::Below(directory) => file_below(directory, path).ok_or_else(|| {
            io::Error::other(format!(
                "it is missing, or not a file below [node] import_dir ({})",
                directory.display()
            ))
        }),
    };
    let text = allowed
        .and_then(File::open)
        .and_then(|file| io::read_to_string(file.take(MAX_BYTES + 1)));
    let text = text.and_then(|text| {
        if text.len() as u64 > MAX_BYTES {
            Err(io::Error::other("larger than 64 MiB"))
        } else {
            Ok(text)
        }
    });
    text.map_err(|error| ImportError::File(path.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_included_file_and_circles_end() {
        let directory = tempfile::tempdir().unwrap();
        let (outer, inner) = (
            directory.path().join("outer"),
            directory.path().join("inner"),
        );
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
        std::fs::write(&inner, "@include outer").unwrap();
        assert!(
            SourceText::read(&outer, "@include", FileScope::Anywhere)
                .is_err_and(|error| error.to_string().contains("nested too deeply"))
        );
    }
}
