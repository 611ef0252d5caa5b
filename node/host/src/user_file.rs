//! Reads hand-written files in the forms in which editors save them. Every reader of such a file
//! uses this module, so that all readers accept the same forms and have a size limit.

use std::io::{self, Read};
use std::path::Path;

use crate::own_file::open;

/// The largest file of certificates or keys.
pub const MAX_PEM_BYTES: usize = 16 << 20;
const MAX_SECRET_BYTES: usize = 1 << 20;

/// Stands for bytes that are not UTF-8. A parser skips this character in a comment, and refuses it
/// elsewhere with [`NOT_UTF8`]. Unicode reserves the code point for a program's internal use.
pub const FOREIGN: char = '\u{fdd0}';

/// The cause to give for a [`FOREIGN`] outside a comment.
pub const NOT_UTF8: &str = "the text is not UTF-8; save the file as UTF-8";

/// Why a file gives no text.
#[derive(thiserror::Error, Debug)]
pub enum FileError {
    /// The operating system's reason.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file has more bytes than this limit.
    #[error("it is larger than {} MiB", .0 >> 20)]
    TooLarge(usize),
    /// This line has a NUL byte.
    #[error("line {0}: a NUL byte; the file is binary, or UTF-16 without a byte order mark")]
    Binary(usize),
    /// This line has bytes that are not UTF-8.
    #[error("line {0}: {NOT_UTF8}")]
    Encoding(usize),
}

/// Reads a file's bytes unchanged. `limit` must be a whole number of MiB.
pub fn read_bytes(path: &Path, limit: usize) -> Result<Vec<u8>, FileError> {
    take(open(path)?, limit)
}

/// Reads a file as text: without a byte order mark, with LF line ends, and with [`FOREIGN`] for
/// invalid bytes.
pub fn read(path: &Path, limit: usize) -> Result<String, FileError> {
    read_from(open(path)?, limit)
}

/// Reads a password, a token or an API key, without surrounding line ends.
pub fn read_secret(path: &Path) -> Result<String, FileError> {
    let text = require_utf8(read(path, MAX_SECRET_BYTES)?)?;
    Ok(text.trim_matches(['\r', '\n']).to_owned())
}

/// Reads certificates, keys or revocation lists for a PEM parser, which skips all other lines.
pub fn read_pem(path: &Path) -> Result<String, FileError> {
    read_bytes(path, MAX_PEM_BYTES).map(plain_pem)
}

/// Removes byte order marks and indentation, either of which would hide a certificate from the
/// parser. A bundle made with `cat` can have a mark before each part, and pasted text may be
/// indented. MySQL ends the keys that it generates with a NUL byte.
fn plain_pem(bytes: Vec<u8>) -> String {
    let text = unify_line_ends(decode(&bytes)).replace(['\u{feff}', '\0'], "\n");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Reads a stream as [`read`] reads a file.
pub fn read_from(source: impl Read, limit: usize) -> Result<String, FileError> {
    let text = unify_line_ends(decode(&take(source, limit)?));
    match text.find('\0') {
        Some(at) => Err(FileError::Binary(line_at(&text, at))),
        None => Ok(text),
    }
}

/// Refuses a [`FOREIGN`] anywhere, for formats without comments.
pub fn require_utf8(text: String) -> Result<String, FileError> {
    match text.find(FOREIGN) {
        Some(at) => Err(FileError::Encoding(line_at(&text, at))),
        None => Ok(text),
    }
}

/// The number, from 1, of the line with the byte at `offset`.
pub fn line_at(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    before.filter(|byte| *byte == b'\n').count() + 1
}

fn take(source: impl Read, limit: usize) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(FileError::TooLarge(limit));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 after its byte order mark.
fn decode(bytes: &[u8]) -> String {
    let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(bytes);
    // A tool that adds a mark to a marked file leaves two.
    let text = text.trim_start_matches('\u{feff}');
    if has_invalid_bytes {
        text.replace(
            char::REPLACEMENT_CHARACTER,
            FOREIGN.encode_utf8(&mut [0; 4]),
        )
    } else {
        text.to_owned()
    }
}

/// Converts line ends to LF. A lone CR stays in a file that has LFs, because that CR may be part of
/// a password hash.
fn unify_line_ends(text: String) -> String {
    match (text.contains('\r'), text.contains('\n')) {
        (false, _) => text,
        (true, false) => text.replace('\r', "\n"),
        (true, true) => text.replace("\r\r\n", "\n").replace("\r\n", "\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> Result<String, String> {
        read_from(bytes, 1 << 20)
            .and_then(require_utf8)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn marks_encodings_and_line_ends_make_no_difference() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            let units = "\u{feff}ä\r\nb\r\n".encode_utf16();
            units.flat_map(unit).collect()
        };
        for saved in [
            "ä\nb\n".into(),
            "\u{feff}ä\r\nb\r\n".into(),
            "\u{feff}\u{feff}ä\nb\n".into(),
            "ä\rb\r".into(),
            "ä\r\r\nb\n".into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(text(&saved).as_deref(), Ok("ä\nb\n"), "{saved:?}");
        }
        assert_eq!(text(b"a\rb\n").as_deref(), Ok("a\rb\n"));
        assert_eq!(text("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }

    #[test]
    fn each_part_of_a_pem_bundle_begins_its_line() {
        let bundle = "\u{feff}--a--\r\n  b \r\n--c--\u{feff}--d--\0--e--";
        assert_eq!(plain_pem(bundle.into()), "--a--\nb\n--c--\n--d--\n--e--\n");
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        assert_eq!(text(b"a\r\nB\xfcro"), Err(format!("line 2: {NOT_UTF8}")));
        for cut_short in [&b"\xff\xfe\n\0a"[..], b"\xff\xfe\n\0\x3d\xd8"] {
            assert_eq!(text(cut_short), Err(format!("line 2: {NOT_UTF8}")));
        }
        assert!(text(b"a\0\n\0").unwrap_err().starts_with("line 1: a NUL"));
        let endless = read(Path::new("/dev/zero"), 1 << 20).unwrap_err();
        assert_eq!(endless.to_string(), "it is larger than 1 MiB");
    }
}
