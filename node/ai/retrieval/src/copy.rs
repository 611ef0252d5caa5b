//! Copies a whole store to a member that lacks batches which the feed no longer has.
//!
//! The sender writes a consistent copy of its store to a file, and names the file's size and hash.
//! The receiver requests the file piece by piece, so neither side holds it in memory, and other
//! calls between the members need not wait. No request takes long: while the copy is being written,
//! the answer says so.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_host::own_file;
use quorumsql_proto::ai::Topic;
use quorumsql_tasks::spawn_blocking;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::peers::{self, unavailable};

const PIECE_BYTES: u64 = 512 << 10;
/// The largest store that is copied.
const MAX_STORE_BYTES: u64 = 64 << 30;
/// The most copies that a worker keeps at once. Each copy takes as much disk space as its store.
const MAX_COPIES: usize = 2;
/// How long one request waits for a copy that is being written.
const MAKING_TIME: Duration = Duration::from_secs(5);
/// How long a receiver waits in all for a copy to be written.
const LONGEST_MAKING: Duration = Duration::from_secs(3600);
/// The timeout of one request.
const ANSWER_TIME: Duration = Duration::from_secs(20);
/// A copy is dropped when no request has used it for this long.
const IDLE_TIME: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    /// A random number that identifies the transfer.
    ticket: u64,
    step: Step,
}

#[derive(Serialize, Deserialize)]
enum Step {
    /// The answer is an [`Offer`], or `null` while the copy is being made.
    Offer {
        source_id: i64,
        min_index: u64,
    },
    Piece {
        offset: u64,
    },
    Done,
}

#[derive(Clone, Serialize, Deserialize)]
struct Offer {
    size: u64,
    sha256: [u8; 32],
}

/// A finished copy. Its file is already unlinked, so a crash leaves nothing behind.
type FinishedCopy = Result<(Offer, Arc<File>), Status>;

/// When a copy was last requested, and the copy once it is finished.
type Transfer = (Instant, watch::Receiver<Option<FinishedCopy>>);

/// The copies that this worker is sending, by ticket.
pub(crate) struct Copies {
    directory: PathBuf,
    open: Mutex<HashMap<u64, Transfer>>,
    opened: Notify,
}

impl Copies {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let directory = data_dir.join("ai/rag");
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        for file in files.filter(|file| file.file_name().to_string_lossy().contains(".given")) {
            let _gone = fs::remove_file(file.path());
        }
        Self {
            directory,
            open: Mutex::default(),
            opened: Notify::new(),
        }
    }

    /// Drops the copies whose receivers have gone. The task sleeps while there are no copies.
    pub(crate) async fn sweep(self: Arc<Self>) {
        loop {
            self.opened.notified().await;
            while !self.open.lock().is_empty() {
                sleep(IDLE_TIME / 2).await;
                let mut open = self.open.lock();
                open.retain(|_, (used_at, _)| used_at.elapsed() < IDLE_TIME);
            }
        }
    }

    /// Answers one request of a member that is fetching a copy.
    pub(crate) async fn answer(&self, question: Question) -> Result<Vec<u8>, Status> {
        let Question { ticket, step } = question;
        match step {
            Step::Offer {
                source_id,
                min_index,
            } => {
                self.begin(ticket, source_id, min_index)?;
                let offer = self.made(ticket).await?.map(|(offer, _)| offer);
                peers::encode(&offer)
            }
            Step::Piece { offset } => {
                let made = self.made(ticket).await?;
                let (offer, file) = made.ok_or_else(|| unavailable("it is not made yet"))?;
                let mut piece =
                    vec![0; offer.size.saturating_sub(offset).min(PIECE_BYTES) as usize];
                blocking(move || file.read_exact_at(&mut piece, offset).map(|()| piece)).await
            }
            Step::Done => {
                self.open.lock().remove(&ticket);
                Ok(Vec::new())
            }
        }
    }

    fn begin(&self, ticket: u64, source_id: i64, min_index: u64) -> Result<(), Status> {
        let mut open = self.open.lock();
        if open.contains_key(&ticket) {
            return Ok(());
        }
        if open.len() >= MAX_COPIES {
            return Err(unavailable("it is giving other copies"));
        }
        let store = self.directory.join(format!("{source_id}.db"));
        let path = self.directory.join(format!("{ticket:x}.given"));
        let (sender, receiver) = watch::channel(None);
        open.insert(ticket, (Instant::now(), receiver));
        self.opened.notify_one();
        drop(spawn_blocking(move || {
            let made = make(&store, &path, min_index);
            let _absent = fs::remove_file(path);
            sender.send_replace(Some(made));
        }));
        Ok(())
    }

    /// The copy, or `None` if it is not finished within [`MAKING_TIME`].
    async fn made(&self, ticket: u64) -> Result<Option<(Offer, Arc<File>)>, Status> {
        let used = self.open.lock().get_mut(&ticket).map(|(used_at, made)| {
            *used_at = Instant::now();
            made.clone()
        });
        let mut made = used.ok_or_else(|| unavailable("the copy is gone"))?;
        let _late = timeout(MAKING_TIME, made.wait_for(Option::is_some))
            .await
            .map(drop);
        let made = made.borrow().clone().transpose();
        made.inspect_err(|_| drop(self.open.lock().remove(&ticket)))
    }
}

/// Writes a copy of `store`. `NOT_FOUND` lets the receiver restart the feed, so it is returned only
/// for a store that surely lacks the batch, never for one that is unreadable at the moment.
fn make(store: &Path, path: &Path, min_index: u64) -> FinishedCopy {
    let none = || Status::not_found("its store is older, too");
    if !store.try_exists().map_err(unavailable)? {
        return Err(none());
    }
    let connection = Connection::open_with_flags(store, OpenFlags::SQLITE_OPEN_READ_ONLY);
    let connection = connection.map_err(unavailable)?;
    let index = connection.query_row("SELECT batch_index FROM state", [], |row| {
        row.get::<_, i64>(0)
    });
    let index = index.optional().map_err(unavailable)?;
    if index.is_none_or(|index| index.cast_unsigned() < min_index) {
        return Err(none());
    }
    let copied = connection.execute("VACUUM INTO ?1", [path.to_string_lossy()]);
    copied.map_err(unavailable)?;
    let file = own_file::open(path).map_err(unavailable)?;
    Ok((describe(&file).map_err(unavailable)?, Arc::new(file)))
}

fn describe(mut file: &File) -> io::Result<Offer> {
    let mut hash = Sha256::new();
    let mut size = 0;
    let mut buffer = vec![0; PIECE_BYTES as usize];
    while let count @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..count]);
        size += count as u64;
    }
    let sha256 = hash.finalize().into();
    Ok(Offer { size, sha256 })
}

/// Fetches another member's store of a source to `path`, complete and synced to disk. The store's
/// last batch has the log index `min_index` or a later one. After an error there is no file.
///
/// # Errors
/// `NOT_FOUND` if every member has said that it has no such store; else `UNAVAILABLE`.
pub(crate) async fn fetch(
    channel: &Channel,
    source_id: i64,
    min_index: u64,
    path: &Path,
) -> Result<(), Status> {
    let asked = peers::others(channel, false).await?;
    let mut failures = Vec::new();
    for &node_id in &asked {
        let ask = |body| peers::ask(channel, node_id, Topic::Copy, body, ANSWER_TIME);
        match take(ask, source_id, min_index, path).await {
            Ok(size) => {
                tracing::info!(
                    source_id,
                    node_id,
                    size,
                    "a store was copied from another member"
                );
                return Ok(());
            }
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => failures.push(format!("node {node_id}: {}", status.message())),
        }
    }
    if !failures.is_empty() {
        let why = failures.join("; ");
        return Err(unavailable(format!("the store cannot be copied ({why})")));
    }
    // A node that is catching up may not know all members yet.
    let members = peers::others(channel, true).await?;
    if members.iter().all(|member| asked.contains(member)) {
        return Err(Status::not_found("no member has the store"));
    }
    Err(unavailable("the members have changed"))
}

/// Fetches a copy from the member that `ask` reaches, and returns its size.
async fn take<F: Future<Output = Result<Vec<u8>, Status>>>(
    ask: impl Fn(Vec<u8>) -> F,
    source_id: i64,
    min_index: u64,
    path: &Path,
) -> Result<u64, Status> {
    let ticket = getrandom::u64().map_err(internal)?;
    let ask = |step| ask(serde_json::to_vec(&Question { ticket, step }).unwrap_or_default());
    let begun = Instant::now();
    let offer = loop {
        let answer = ask(Step::Offer {
            source_id,
            min_index,
        });
        match peers::decode(&answer.await?)? {
            Some(offer) => break offer,
            None if begun.elapsed() < LONGEST_MAKING => {}
            None => return Err(unavailable("it has not made its copy in time")),
        }
    };
    let taken = receive(&ask, offer, path).await;
    let _swept_later = ask(Step::Done).await;
    taken.inspect_err(|_| drop(fs::remove_file(path)))
}

async fn receive<F: Future<Output = Result<Vec<u8>, Status>>>(
    ask: impl Fn(Step) -> F,
    offer: Offer,
    path: &Path,
) -> Result<u64, Status> {
    if offer.size > MAX_STORE_BYTES {
        return Err(unavailable(format!("it exceeds {MAX_STORE_BYTES} bytes")));
    }
    let file = Arc::new(File::create(path).map_err(unavailable)?);
    let mut hash = Sha256::new();
    for offset in (0..offer.size).step_by(PIECE_BYTES as usize) {
        let file = file.clone();
        let piece = ask(Step::Piece { offset }).await?;
        hash.update(&piece);
        blocking(move || file.write_all_at(&piece, offset)).await?;
    }
    if hash.finalize()[..] != offer.sha256 {
        return Err(unavailable("the pieces do not have the copy's hash"));
    }
    blocking(move || file.sync_all()).await?;
    Ok(offer.size)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = spawn_blocking(work).await;
    done.map_err(internal)?.map_err(unavailable)
}

fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sender whose store of source 1 has several pieces, and the batch with the index 7.
    fn sender() -> (tempfile::TempDir, Copies) {
        let root = tempfile::tempdir().unwrap();
        let copies = Copies::new(root.path());
        fs::create_dir_all(&copies.directory).unwrap();
        let sql = "PRAGMA journal_mode = WAL; \
                   CREATE TABLE state AS SELECT 7 AS batch_index, randomblob(1500000) AS filling";
        let store = Connection::open(copies.directory.join("1.db")).unwrap();
        store.execute_batch(sql).unwrap();
        (root, copies)
    }

    #[tokio::test]
    async fn a_copy_is_whole_or_absent() {
        let (root, copies) = sender();
        let copies = &copies;
        let path = root.path().join("taken");
        let ask = |body: Vec<u8>| copies.answer(serde_json::from_slice(&body).unwrap());
        for (source_id, min_index) in [(2, 1), (1, 8)] {
            let refusal = take(ask, source_id, min_index, &path).await.unwrap_err();
            assert_eq!(refusal.code(), Code::NotFound);
        }

        let damaging = |body| async move {
            let mut answer = ask(body).await?;
            if answer.len() as u64 == PIECE_BYTES {
                answer[9] ^= 1;
            }
            Ok(answer)
        };
        let refusal = take(damaging, 1, 7, &path).await.unwrap_err();
        assert!(refusal.message().contains("hash") && !path.exists());

        assert!(take(ask, 1, 7, &path).await.unwrap() > 2 * PIECE_BYTES);
        let sql = "SELECT length(filling) FROM state";
        let length = Connection::open(&path)
            .unwrap()
            .query_row(sql, [], |row| row.get(0));
        assert_eq!(length, Ok(1_500_000));
        assert!(copies.open.lock().is_empty());
    }

    #[tokio::test]
    async fn a_store_that_cannot_be_read_is_not_said_to_be_missing() {
        let (_root, copies) = sender();
        fs::write(copies.directory.join("2.db"), [1; 4096]).unwrap();
        copies.begin(1, 2, 1).unwrap();
        assert_eq!(
            copies.made(1).await.err().unwrap().code(),
            Code::Unavailable
        );
    }
}
