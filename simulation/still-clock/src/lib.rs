//! Freezes the system's monotonic clock for the thread that executes a simulation run. Some libraries read that clock
//! directly instead of through tokio. For example, h2 forgets a reset stream after one real second and then handles its
//! late frames differently, which would make traces depend on the machine's speed. A program that links this crate uses
//! its `clock_gettime` instead of the C library's. The clock is frozen only on Linux.

use std::cell::Cell;

thread_local! {
    // Constant and without a destructor: the allocator reads the clock, also while a thread ends.
    static IS_STOPPED: Cell<bool> = const { Cell::new(false) };
}

/// Whether [`stop`] works on this system.
pub const CAN_STOP: bool = cfg!(target_os = "linux");

/// From now on, `Instant::now()` always gives the same instant in this thread. It lies before those that the thread has
/// read so far, and a wait of the thread with a time limit may end at once.
pub fn stop() {
    IS_STOPPED.set(true);
}

/// The instant of a stopped clock, in seconds since the machine began.
#[cfg(target_os = "linux")]
const STOPPED_AT: libc::time_t = 1;

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only a symbol of this name is found by the standard library")]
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
#[expect(clippy::disallowed_methods, reason = "the machine's clock is what is tested")]
mod tests {
    use std::{
        thread,
        time::{Duration, Instant},
    };

    fn time_of_a_pause() -> Duration {
        let began = Instant::now();
        thread::sleep(Duration::from_millis(2));
        began.elapsed()
    }

    #[test]
    fn the_clock_stops_for_one_thread_and_runs_for_the_others() {
        let stopped = thread::spawn(|| {
            super::stop();
            time_of_a_pause()
        });
        assert_eq!(stopped.join().unwrap(), Duration::ZERO);
        assert_ne!(time_of_a_pause(), Duration::ZERO);
    }
}
