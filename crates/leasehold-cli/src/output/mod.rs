//! The CLI's output: messages, results, files and exit codes.

pub mod exit;
pub mod fault;
pub mod file;
pub mod invisible;
mod log_writer;
pub mod metrics;
pub mod released;
pub mod stderr;
pub mod stdout;
pub mod view;
