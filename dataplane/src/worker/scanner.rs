//! A worker's second thread, which scans long texts. It starts with the first such text, and ends
//! with the worker.
//!
//! Texts are scanned one at a time, in the order of their arrival. A text stays with its session
//! until its turn, so the wait takes no further memory, and a session that ends leaves no work.

use std::cell::RefCell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::task::Poll;
use std::thread;

use quorumsql_config::Protocol;
use quorumsql_io::{Chunk, Link};
use quorumsql_observe::statement::StatementCache;
use quorumsql_policy::pipeline::long::{LongScan, ScanOrder};
use tokio::sync::{Mutex, oneshot};

use super::session::{Interruption, SessionEntry, Signal};

type Job = Box<dyn FnOnce(&mut [StatementCache; 2]) + Send>;

/// A client's message with a long text.
pub(crate) struct LongMessage<'a> {
    pub(crate) bytes: &'a mut Chunk,
    /// Finds the text in `bytes`.
    pub(crate) text: fn(&[u8]) -> &[u8],
    pub(crate) order: ScanOrder,
}

/// The worker's handle of the thread.
#[derive(Default)]
pub(crate) struct Scanner {
    /// Held from the start of a scan to its end.
    pub(crate) turn: Arc<Mutex<()>>,
    thread: RefCell<Option<SyncSender<Job>>>,
}

impl Scanner {
    /// Scans the text of `message`. Fails if `client` closes or the session is killed; the message
    /// may then be empty. Other signals stay set, because their effect depends on the statement.
    pub(crate) async fn scan(
        &self,
        message: LongMessage<'_>,
        session: &SessionEntry,
        mut client: Option<&mut Link>,
    ) -> Result<Box<LongScan>, Interruption> {
        let mut scan = pin!(self.scan_in_turn(message));
        poll_fn(|cx| {
            session.timer.keep_waker(cx);
            if session.has_signal(Signal::Kill) {
                Poll::Ready(Err(Interruption::Signal(Signal::Kill)))
            } else if client
                .as_mut()
                .is_some_and(|it| it.poll_closed(cx).is_ready())
            {
                Poll::Ready(Err(Interruption::ClientGone))
            } else {
                scan.as_mut().poll(cx).map(Ok)
            }
        })
        .await
    }

    async fn scan_in_turn(&self, message: LongMessage<'_>) -> Box<LongScan> {
        let LongMessage { bytes, text, order } = message;
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let lent = bytes.detach();
        let (sender, receiver) = oneshot::channel();
        self.submit(Box::new(move |caches| {
            let scan = order.scan(text(&lent), caches);
            drop(turn);
            // The send fails if the session has ended.
            let _ = sender.send((lent, scan));
        }));
        // A panic ends this session only, as it would on the worker.
        let (lent, scan) = receiver.await.expect("a scan does not panic");
        bytes.attach(lent);
        Box::new(scan.attach())
    }

    /// Never blocks, because only the holder of the turn has a job.
    fn submit(&self, job: Job) {
        let thread = self.thread.take().unwrap_or_else(start);
        match thread.send(job) {
            Ok(()) => *self.thread.borrow_mut() = Some(thread),
            Err(SendError(job)) => job(&mut new_caches()),
        }
    }
}

fn start() -> SyncSender<Job> {
    let (sender, jobs) = sync_channel::<Job>(1);
    let work = move || {
        let mut caches = new_caches();
        for job in jobs {
            if catch_unwind(AssertUnwindSafe(|| job(&mut caches))).is_err() {
                caches = new_caches();
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("scanner".into()).spawn(work) {
        tracing::warn!(%error, "no thread for a long statement: the worker's other clients wait");
    }
    sender
}

fn new_caches() -> [StatementCache; 2] {
    [Protocol::Mysql, Protocol::Pgsql].map(StatementCache::new)
}
