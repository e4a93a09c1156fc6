//! The progress bar, which is drawn on stderr if that is a terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;

/// Returns a bar of `length` steps. It is hidden if `is_quiet`, or without a terminal.
pub fn progress_bar(is_quiet: bool, length: u64, label: &str) -> ProgressBar {
    let is_shown = std::io::stderr().is_terminal() && !is_quiet;
    let target = if is_shown {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };

    let style = ProgressStyle::with_template("{msg:40} {wide_bar} {percent:>3}%")
        .expect("the template is well formed");
    ProgressBar::with_draw_target(Some(length), target)
        .with_style(style)
        .with_message(label.to_owned())
}
