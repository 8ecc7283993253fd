//! Prints progress messages to standard error, so that standard output contains only the requested results.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Says something.
#[expect(clippy::print_stderr, reason = "this is a command line")]
pub(super) fn say(text: &str) {
    eprintln!("{text}");
}

/// A bar for so many seeds; none: for as many as there is time for. Off a terminal it stays silent.
pub(super) fn bar(seeds: Option<u64>) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(seeds, ProgressDrawTarget::stderr());
    let template = match seeds {
        Some(_) => "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left  {msg}",
        None => "{spinner} {pos} seeds, {per_sec}, {elapsed}  {msg}",
    };
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}
