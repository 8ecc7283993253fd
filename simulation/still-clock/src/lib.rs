//! Freezes the system's monotonic clock for the thread that executes a simulation run. Some libraries read that clock
//! directly instead of through tokio. For example, h2 forgets a reset stream after one real second and then handles its
//! late frames differently, which would make traces depend on the machine's speed. A program that links this crate uses
//! its `clock_gettime` instead of the C library's. The clock is frozen only on Linux.

use std::cell::Cell;

thread_local! {
    // This needs a `const` initializer and no destructor, because the allocator reads the clock even while a thread
    // exits.
    static IS_STOPPED: Cell<bool> = const { Cell::new(false) };
}

/// Whether [`stop`] works on this system.
pub const CAN_STOP: bool = cfg!(target_os = "linux");

/// Freezes the monotonic clock for the calling thread, so that `Instant::now()` always returns the same instant. That
/// instant is earlier than any that the thread has read before, and timed waits on the thread may return immediately.
pub fn stop() {
    IS_STOPPED.set(true);
}

/// The value of the frozen clock, in seconds since boot.
#[cfg(target_os = "linux")]
const STOPPED_AT: libc::time_t = 1;

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "overriding the C library's function requires an unmangled symbol")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if clock == libc::CLOCK_MONOTONIC && IS_STOPPED.get() {
        // SAFETY: clock_gettime(3) requires a pointer to a `timespec` that may be written.
        unsafe { time.write(libc::timespec { tv_sec: STOPPED_AT, tv_nsec: 0 }) };
        return 0;
    }
    // SAFETY: the kernel checks both arguments. `syscall` sets `errno` as the C library's function does.
    if unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } == 0 { 0 } else { -1 }
}

#[cfg(all(test, target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "these tests check the real system clock")]
mod tests {
    use std::{
        thread,
        time::{Duration, Instant},
    };

    fn measure_sleep() -> Duration {
        let started = Instant::now();
        thread::sleep(Duration::from_millis(2));
        started.elapsed()
    }

    #[test]
    fn the_clock_stops_for_one_thread_and_runs_for_the_others() {
        let stopped = thread::spawn(|| {
            super::stop();
            measure_sleep()
        });
        assert_eq!(stopped.join().unwrap(), Duration::ZERO);
        assert_ne!(measure_sleep(), Duration::ZERO);
    }
}
