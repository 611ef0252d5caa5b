//! The backup file. `sqlite3` can open the file directly, because SQLite ignores the bytes after
//! the last page.
//!
//! | bytes | content |
//! |---|---|
//! | any | a copy of `state.db`, with the hashes of its tables |
//! | any | the message `ClientTrust`; absent before level 10, whose builds skip it as SQLite does |
//! | 16 | `quorumsql-backup` |
//! | 8 | time of creation: milliseconds since 1970, big-endian |
//! | 32 | SHA-256 of everything before |

use std::{
    fs::{self, File},
    io::{self, Read as _, Write},
    os::unix::fs::{FileExt, PermissionsExt as _},
    path::Path,
};

use prost::Message as _;
use quorumsql_proto::peer::ClientTrust;
use quorumsql_store::command::now_ms;
use quorumsql_store::meta::Meta;
use quorumsql_store::state_machine::{StateMachine, StorageError};
use rusqlite::{Connection, OpenFlags};
use sha2::{Digest, Sha256};

use crate::error::StartError;
use crate::identity::Layout;
use crate::network::certificates::client_trust;
use crate::own_file;

const MAGIC: &[u8; 16] = b"quorumsql-backup";
const HASH_BYTES: u64 = 32;
const TRAILER_BYTES: u64 = 16 + 8 + HASH_BYTES;
/// Far more than five PEM files take.
const MAX_TRUST_BYTES: u64 = 64 << 20;

/// The description of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupManifest {
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The term of the last included entry.
    pub term: u64,
    /// The index of the last included entry.
    pub index: u64,
    /// The revision of RUNTIME.
    pub revision: u64,
    /// The feature level that a build needs to restore the backup.
    pub feature_level: u32,
    /// The time of creation, in UTC.
    pub created: String,
    /// Whether the backup has the key of the CA that clients trust. Only voters have that key.
    pub has_client_authority: bool,
}

/// A verified backup.
pub(super) struct Contents {
    pub(super) manifest: BackupManifest,
    /// Empty in a backup of an earlier build.
    pub(super) trust: ClientTrust,
    database_bytes: u64,
}

/// Writes a backup of the node in `layout` to `path`, which must not exist.
pub(super) fn write(
    state: &StateMachine,
    layout: &Layout,
    path: &Path,
) -> Result<BackupManifest, StartError> {
    state.copy_to(path).map_err(StartError::storage)?;
    seal(path, &client_trust(layout)).map_err(StartError::storage)?;
    verify(path)
}

/// Writes a backup to `scratch` and unlinks the file, so that closing the result frees the space.
pub(crate) fn unnamed(
    state: &StateMachine,
    layout: &Layout,
    scratch: &Path,
) -> Result<File, StartError> {
    let file = write(state, layout, scratch)
        .and_then(|_| own_file::open(scratch).map_err(StartError::storage));
    let _absent_after_an_error = fs::remove_file(scratch);
    file
}

fn seal(path: &Path, trust: &ClientTrust) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).open(path)?;
    // SQLite has created the file with the mode of the umask.
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all(&trust.encode_to_vec())?;
    file.write_all(MAGIC)?;
    file.write_all(&now_ms().to_be_bytes())?;
    file.write_all(&digest(&file, file.metadata()?.len())?)?;
    file.sync_all()
}

/// Checks every byte against the file's hash, and every row against the hash of its table.
///
/// # Errors
/// The file is not a backup, is damaged, or needs a newer build.
pub fn verify(path: &Path) -> Result<BackupManifest, StartError> {
    read(path).map(|contents| contents.manifest)
}

/// As [`verify`].
pub(super) fn read(path: &Path) -> Result<Contents, StartError> {
    let refused = |reason: String| StartError::Backup(format!("{}: {reason}", path.display()));
    let created_ms = check_seal(path).map_err(|e| refused(e.to_string()))?;
    let database_bytes = database_bytes(path).map_err(|e| refused(e.to_string()))?;
    let trust = read_trust(path, database_bytes).map_err(|e| refused(e.to_string()))?;
    let manifest = read_manifest(path, created_ms, &trust).map_err(|e| refused(e.to_string()))?;
    if manifest.cluster_id.is_empty() {
        return Err(refused(
            "its node had not received the configuration of its cluster yet".into(),
        ));
    }
    Ok(Contents {
        manifest,
        trust,
        database_bytes,
    })
}

fn database_bytes(path: &Path) -> rusqlite::Result<u64> {
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    connection.query_row(sql, [], |row| row.get(0).map(i64::cast_unsigned))
}

/// Reads what lies between the database and the trailer.
fn read_trust(path: &Path, start: u64) -> io::Result<ClientTrust> {
    let file = own_file::open(path)?;
    let length = (file.metadata()?.len())
        .checked_sub(start + TRAILER_BYTES)
        .filter(|length| *length <= MAX_TRUST_BYTES)
        .ok_or_else(|| io::Error::other("the backup's size does not match its database"))?;
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, start)?;
    ClientTrust::decode(&bytes[..]).map_err(io::Error::other)
}

/// Verifies the trailer, and returns the time of creation in milliseconds since 1970.
fn check_seal(path: &Path) -> io::Result<i64> {
    let file = own_file::open(path)?;
    let size = file.metadata()?.len();
    let mut magic = [0; 16];
    let mut created = [0; 8];
    let mut hash = [0; 32];
    if let Some(trailer) = size.checked_sub(TRAILER_BYTES) {
        file.read_exact_at(&mut magic, trailer)?;
        file.read_exact_at(&mut created, trailer + 16)?;
        file.read_exact_at(&mut hash, size - HASH_BYTES)?;
    }
    if magic != *MAGIC {
        return Err(io::Error::other(
            "this is no backup of quorumsql, or its end is missing",
        ));
    }
    if digest(&file, size - HASH_BYTES)? != hash {
        return Err(io::Error::other(
            "the backup is damaged: its content does not have its SHA-256",
        ));
    }
    Ok(i64::from_be_bytes(created))
}

fn read_manifest(
    path: &Path,
    created_ms: i64,
    trust: &ClientTrust,
) -> Result<BackupManifest, StorageError> {
    let connection = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let Meta {
        cluster_id,
        last_term: term,
        last_index: index,
        runtime_revision: revision,
        feature_level,
        ..
    } = Meta::read(&connection)?;
    StateMachine::verify_snapshot(path, term, index)?;
    let created = connection.query_row(
        "SELECT strftime('%Y-%m-%dT%H:%M:%SZ', ?1 / 1000, 'unixepoch')",
        [created_ms],
        |row| row.get(0),
    )?;
    Ok(BackupManifest {
        cluster_id,
        term,
        index,
        revision,
        feature_level,
        created,
        has_client_authority: !trust.ca_key_pem.is_empty(),
    })
}

/// Writes the database of a verified backup to `target`.
pub(super) fn unpack(backup: &Path, contents: &Contents, target: &Path) -> io::Result<()> {
    let mut file = File::create_new(target)?;
    let mut database = own_file::open(backup)?.take(contents.database_bytes);
    io::copy(&mut database, &mut file)?;
    file.sync_all()
}

/// The SHA-256 of the first `length` bytes.
fn digest(file: &File, length: u64) -> io::Result<[u8; 32]> {
    const STEP: usize = 1 << 18;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; STEP];
    for at in (0..length).step_by(STEP) {
        let part = &mut buffer[..(length - at).min(STEP as u64) as usize];
        file.read_exact_at(part, at)?;
        hash.update(part);
    }
    Ok(hash.finalize().into())
}
