//! Starts the control plane's tasks on tokio, with their types erased.
//!
//! tokio's own functions are generic over the work, so the compiler generates tokio's machinery for
//! a task again at each call. These functions cost one more allocation for each task instead. The
//! query path has its own executor, and does not use them.
//!
//! An `async fn` is compiled in each crate that awaits it, together with all that it awaits. A
//! public function with much code behind it returns a [`BoxFuture`] instead, and is compiled once.
#![forbid(unsafe_code)]

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt as _;
pub use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, Sleep};

/// The pause after a panic, so that a lasting fault does not flood the log.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

type AnyValue = Box<dyn Any + Send>;

/// Erases the type of `work`, for a `JoinSet` or the handle of another runtime.
pub fn boxed<'a, T>(work: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(work)
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(work))
}

/// Runs the future that `start` makes, and a new one after each panic, until one returns. The panic
/// hook logs the panic.
pub async fn restart_on_panic<F: Future<Output = ()>>(mut start: impl FnMut() -> F) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Like [`restart_on_panic`], for a task that starts from a copy of `state` each time.
pub fn keep_running<S, F>(
    state: S,
    start: impl Fn(S) -> F + Send + 'static,
) -> BoxFuture<'static, ()>
where
    S: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    boxed(restart_on_panic(move || boxed(start(state.clone()))))
}

/// Sleeps until the next multiple of `period` on a clock that the whole process shares, and so for
/// at most `period`. Periodic tasks that wait this way wake together, and a wake-up costs an idle
/// node more than the tasks' work does.
pub fn next_beat(period: Duration) -> Sleep {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let origin = *ORIGIN;
    let now = Instant::now();
    let passed = (now - origin).as_nanos() % period.as_nanos().max(1);
    tokio::time::sleep_until(now + period - Duration::from_nanos(passed as u64))
}

/// Like [`tokio::task::spawn_blocking`]: `work` starts at once, and goes on if the returned future
/// is dropped.
pub fn spawn_blocking<T, F>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + Unpin + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    typed(spawn_erased(Box::new(move || Box::new(work()))))
}

fn spawn_erased(work: Box<dyn FnOnce() -> AnyValue + Send>) -> JoinHandle<AnyValue> {
    tokio::task::spawn_blocking(work)
}

fn typed<T: 'static>(
    mut task: JoinHandle<AnyValue>,
) -> impl Future<Output = Result<T, JoinError>> + Unpin {
    std::future::poll_fn(move |context| {
        let outcome = Pin::new(&mut task).poll(context);
        outcome.map_ok(|value| *value.downcast().expect("the work has returned this type"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| "value").await.unwrap(), "value");
        let panicked = spawn_blocking(|| -> u8 { panic!("on purpose") }).await;
        assert!(panicked.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn a_task_starts_again_after_a_panic_but_not_after_its_end() {
        let starts = std::sync::Arc::new(std::sync::atomic::AtomicU8::new(0));
        let count = std::sync::atomic::Ordering::Relaxed;
        keep_running(starts.clone(), move |starts| async move {
            assert!(starts.fetch_add(1, count) > 0, "on purpose");
        })
        .await;
        assert_eq!(starts.load(count), 2);
    }

    #[tokio::test]
    async fn beats_of_different_periods_coincide() {
        let short = Duration::from_millis(7);
        let long = next_beat(1000 * short).deadline();
        let first = next_beat(short);
        let deadline = first.deadline();
        first.await;
        let apart = long.max(deadline) - long.min(deadline);
        assert_eq!(apart.as_nanos() % short.as_nanos(), 0);
        assert!(next_beat(short).deadline() > deadline);
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
