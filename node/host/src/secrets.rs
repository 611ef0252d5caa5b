//! Reads the secrets that the configuration only refers to: `env:NAME`, `file:/path`, and a
//! program's output. No error quotes the text that was read.

use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::NaiveDate;
use rustix::fs::{Mode, OFlags};
use toml::value::{Datetime, Offset};

use crate::programs::{Programs, RunError};
use crate::user_file::{self, FileError};

/// The most bytes of a secret.
const MAX_BYTES: usize = 16 << 10;
/// The most bytes of a file or an output that holds a secret.
const MAX_TEXT_BYTES: usize = 1 << 20;
/// The time limit of a program.
const RUN_LIMIT: Duration = Duration::from_secs(10);
/// An expiry below this number counts seconds from now. As a Unix time, the number is in 2001.
const MIN_UNIX_TIME: u64 = 1_000_000_000;
/// Longer lifetimes are cut to this length.
const MAX_LIFETIME: Duration = Duration::from_secs(366 * 86_400);

/// Why a reference gives no secret.
#[derive(thiserror::Error, Debug)]
pub enum SecretError {
    /// The text has no known form.
    #[error("it is no reference")]
    Form,
    /// The variable is not set, or is no text.
    #[error("the node's environment lacks it")]
    NoVariable,
    /// The file cannot be read as text.
    #[error(transparent)]
    File(#[from] FileError),
    /// A directory, a pipe or a device.
    #[error("it is not a regular file")]
    NotRegular,
    /// The file may be a key of this node, which no server must get.
    #[error("it is a file of the node's data directory")]
    InDataDirectory,
    /// There is nothing but white space.
    #[error("it is empty")]
    Empty,
    /// The text has more than one line, or is too long.
    #[error("it must be one line of up to {MAX_BYTES} bytes")]
    NotOneLine,
    /// The program did not run to its end.
    #[error(transparent)]
    Run(#[from] RunError),
    /// The program reports a failure.
    #[error("the program has failed ({0})")]
    Failed(ExitStatus),
    /// The program's second line is no time.
    #[error("the program's second line must be the expiry: seconds, or a time as in RFC 3339")]
    Expiry,
    /// The program's password has expired.
    #[error("the program's password has already expired")]
    Expired,
}

impl From<io::Error> for SecretError {
    fn from(error: io::Error) -> Self {
        Self::File(error.into())
    }
}

/// Reads `env:` and `file:` references for the node that has this data directory.
#[derive(Clone, Debug)]
pub struct SecretReader {
    /// `[node] data_dir`.
    pub data_dir: PathBuf,
}

impl SecretReader {
    /// Reads the secret that `reference` refers to. Blocks.
    pub fn read(&self, reference: &str) -> Result<String, SecretError> {
        let text = match reference.split_once(':') {
            Some(("env", name)) => std::env::var(name).map_err(|_| SecretError::NoVariable)?,
            Some(("file", path)) if path.starts_with('/') => self.read_file(path.as_ref())?,
            _ => return Err(SecretError::Form),
        };
        match first_lines(&text)? {
            (secret, None) => Ok(secret.into()),
            _ => Err(SecretError::NotOneLine),
        }
    }

    /// Like [`Self::read`], but a text that is not a reference is returned as the secret.
    pub fn read_if_reference(&self, stored: &str) -> Result<String, SecretError> {
        match self.read(stored) {
            Err(SecretError::Form) => Ok(stored.into()),
            read => read,
        }
    }

    /// Reads a secret from a file. The checks apply to the opened file, because the path may have
    /// changed meanwhile.
    fn read_file(&self, path: &Path) -> Result<String, SecretError> {
        // Opening a device may have effects, and opening a pipe waits without `NONBLOCK`.
        if !path.metadata()?.is_file() {
            return Err(SecretError::NotRegular);
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(path, flags, Mode::empty()).map_err(io::Error::from)?;
        let real = fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))?;
        let file = fs::File::from(opened);
        let metadata = file.metadata()?;
        let data_dir = self.data_dir.metadata()?;
        if !metadata.is_file() {
            return Err(SecretError::NotRegular);
        }
        // Also check the given path, because a link in the data directory may lead to the node's
        // keys.
        let is_own = is_below(&real, &data_dir)
            || is_below(path, &data_dir)
            || metadata.nlink() > 1 && has_link_to(&self.data_dir, &metadata);
        if is_own {
            return Err(SecretError::InDataDirectory);
        }
        let text = user_file::read_from(file, MAX_TEXT_BYTES)?;
        Ok(user_file::require_utf8(text)?)
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Whether the part of `path` after its last `..` passes through `directory`, under any name.
fn is_below(path: &Path, directory: &Metadata) -> bool {
    for ancestor in path.ancestors() {
        if ancestor.metadata().is_ok_and(|it| is_same(&it, directory)) {
            return true;
        }
        if ancestor.components().next_back() == Some(Component::ParentDir) {
            break;
        }
    }
    false
}

/// Whether `file` has a hard link below `directory`.
fn has_link_to(directory: &Path, file: &Metadata) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| {
        (entry.metadata())
            .is_ok_and(|it| is_same(&it, file) || it.is_dir() && has_link_to(&entry.path(), file))
    })
}

/// The secret in the first line that is not blank, and the only further line, if any.
fn first_lines(text: &str) -> Result<(&str, Option<&str>), SecretError> {
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    match (lines.next(), lines.next(), lines.next()) {
        (None, ..) => Err(SecretError::Empty),
        (Some(secret), second, None) if secret.len() <= MAX_BYTES => Ok((secret, second)),
        _ => Err(SecretError::NotOneLine),
    }
}

/// Runs a program that prints a password and, optionally, an expiry on a second line. Returns the
/// password and its remaining lifetime. Standard error is dropped, because it may show the
/// password.
pub async fn run_program(
    programs: &Programs,
    name: &str,
    arguments: &[String],
) -> Result<(String, Option<Duration>), SecretError> {
    let output = programs.run(name.as_ref(), arguments, RUN_LIMIT).await?;
    if !output.status.success() {
        return Err(SecretError::Failed(output.status));
    }
    let text = user_file::read_from(output.stdout.as_slice(), MAX_TEXT_BYTES)?;
    let text = user_file::require_utf8(text)?;
    let (password, expiry) = first_lines(&text)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let lifetime = expiry.map(|expiry| lifetime(expiry.trim(), now.unwrap_or_default()));
    Ok((password.into(), lifetime.transpose()?))
}

/// The time until `expiry`, at the Unix time `now`.
fn lifetime(expiry: &str, now: Duration) -> Result<Duration, SecretError> {
    let left = match expiry.parse().ok() {
        Some(seconds) if seconds < MIN_UNIX_TIME => Duration::from_secs(seconds),
        number => {
            let time = number.or_else(|| unix_time(expiry));
            Duration::from_secs(time.ok_or(SecretError::Expiry)?).saturating_sub(now)
        }
    };
    if left.is_zero() {
        return Err(SecretError::Expired);
    }
    Ok(left.min(MAX_LIFETIME))
}

/// Parses an RFC 3339 time with TOML's parser, as TOML uses the same format.
fn unix_time(text: &str) -> Option<u64> {
    let parsed: Datetime = text.parse().ok()?;
    let (date, time) = parsed.date.zip(parsed.time)?;
    let offset = match parsed.offset? {
        Offset::Z => 0,
        Offset::Custom { minutes } => i64::from(minutes),
    };
    let date = NaiveDate::from_ymd_opt(date.year.into(), date.month.into(), date.day.into())?;
    let days = i64::from(date.to_epoch_days());
    let minutes = (24 * days + i64::from(time.hour)) * 60 + i64::from(time.minute) - offset;
    u64::try_from(60 * minutes + i64::from(time.second.unwrap_or(0))).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_secret_is_one_line_of_a_file_that_is_not_the_nodes_own() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("data/tls")).unwrap();
        let longest = "x".repeat(MAX_BYTES);
        let too_long = "x".repeat(MAX_BYTES + 1);
        for (name, text) in [
            ("data/tls/key", "own"),
            ("data-2", "\u{feff} a b \r\n\r\n"),
            ("blank", " \n"),
            ("two", "a\nb\n"),
            ("longest", &longest),
            ("too-long", &too_long),
        ] {
            fs::write(path(name), text).unwrap();
        }
        symlink("data", path("alias")).unwrap();
        symlink("data/tls/key", path("into")).unwrap();
        symlink("../data-2", path("data/out")).unwrap();
        symlink("data-2", path("mounted")).unwrap();
        fs::hard_link(path("data/tls/key"), path("hard")).unwrap();
        fs::hard_link(path("longest"), path("twin")).unwrap();
        let reader = SecretReader {
            data_dir: path("alias"),
        };
        for (name, expected) in [
            ("mounted", Ok(" a b ")),
            ("data/../data-2", Ok(" a b ")),
            ("twin", Ok(longest.as_str())),
            ("data/tls/key", Err("data directory")),
            ("data/tls/../tls/key", Err("data directory")),
            ("data/out", Err("data directory")),
            ("into", Err("data directory")),
            ("hard", Err("data directory")),
            ("data", Err("regular file")),
            ("blank", Err("empty")),
            ("two", Err("one line")),
            ("too-long", Err("one line")),
            ("none", Err("No such file")),
        ] {
            let read = reader.read(&format!("file:{}", path(name).display()));
            match (read, expected) {
                (Ok(secret), Ok(expected)) => assert_eq!(secret, expected),
                (Err(error), Err(why)) => assert!(error.to_string().contains(why), "{name}"),
                (read, _) => panic!("{name}: {read:?}"),
            }
        }
    }

    #[test]
    fn an_expiry_is_a_duration_or_a_time() {
        let now = Duration::from_secs(1_709_251_140);
        for (expiry, seconds) in [
            ("900", Some(900)),
            ("1709251200", Some(60)),
            ("2024-03-01T00:00:00Z", Some(60)),
            ("2024-02-29T23:00:30.5-01:00", Some(90)),
            ("18446744073709551615", Some(MAX_LIFETIME.as_secs())),
            ("2024-02-29T23:58:00Z", None),
            ("2024-03-01T00:00:00", None),
            ("0", None),
            ("soon", None),
        ] {
            let left = lifetime(expiry, now).ok();
            assert_eq!(left, seconds.map(Duration::from_secs), "{expiry}");
        }
    }
}
