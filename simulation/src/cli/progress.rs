//! Prints progress messages to standard error, so that standard output contains only the requested results.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Prints a line to standard error.
#[expect(clippy::print_stderr, reason = "this is a command line")]
pub(super) fn print_status(text: &str) {
    eprintln!("{text}");
}

/// Creates a progress bar for `seeds` seeds, or a spinner if the number is unknown. It is hidden unless standard error
/// is a terminal.
pub(super) fn bar(seeds: Option<u64>) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(seeds, ProgressDrawTarget::stderr());
    let template = match seeds {
        Some(_) => "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left  {msg}",
        None => "{spinner} {pos} seeds, {per_sec}, {elapsed}  {msg}",
    };
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}
