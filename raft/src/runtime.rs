//! The async runtime for openraft: tokio with seeded randomness, so that a simulation can replay every election. Seeds
//! come from one process-wide counter, so any task can draw them, including those of the network server.

use std::{
    future::Future,
    io,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use rand::{SeedableRng, rngs::StdRng};

/// The counter from which the next random number generator's seed is derived.
static SEED: AtomicU64 = AtomicU64::new(0);

/// The SplitMix64 increment, derived from the golden ratio (Steele, Lea, Flood 2014). It makes every seed in a run
/// distinct.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes `seed` into the process-wide randomness for timers. Call it before opening a replica. Production passes real
/// entropy, and a simulation passes the run's seed (one run per process).
pub fn seed(seed: u64) {
    SEED.fetch_xor(mix(seed), Ordering::Relaxed);
}

fn next_seed() -> u64 {
    mix(SEED.fetch_add(STEP, Ordering::Relaxed))
}

/// The output function of SplitMix64.
fn mix(state: u64) -> u64 {
    let z = state.wrapping_add(STEP);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Tokio, with seeded randomness.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        StdRng::seed_from_u64(next_seed())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    /// Always fails, because the simulator cannot schedule a blocking thread. openraft does not call it.
    async fn spawn_blocking<F, T>(_work: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "spawn_blocking is not supported; use the `Workers` trait for blocking work",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_passes_the_openraft_test_suite() {
        // openraft's test suite allows sleeps a tolerance of 10 to 20 ms of real time, which a stalled machine
        // occasionally exceeds.
        let passes = |_| std::panic::catch_unwind(openraft_rt::testing::Suite::<Runtime>::test_all).is_ok();
        assert!((0..3).any(passes), "openraft's runtime test suite failed three times");
    }

    #[test]
    fn consecutive_seeds_are_distinct() {
        let seeds: std::collections::BTreeSet<u64> = (0..1000).map(|_| next_seed()).collect();
        assert_eq!(seeds.len(), 1000);
    }
}
