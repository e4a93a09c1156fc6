//! Reports a test that cannot run on this machine, or on this server.

use std::io::Write;

/// Precedes the name of a skipped test and the reason.
pub const LINE_PREFIX: &str = "test skipped: ";

/// Begins the reason of a test that this version of a server cannot run.
pub const SERVER_LACKS: &str = "the server lacks ";

/// Like [`because`], but passes in CI. Another server must run the test.
pub fn server_lacks(feature: &str) {
    because(&format!("{SERVER_LACKS}{feature}"));
}

/// Reports the current test as skipped. The test should then return.
///
/// The harness counts it as passed. `cargo xtask test` counts it as skipped, and in CI as failed.
pub fn because(reason: &str) {
    let thread = std::thread::current();
    let line = format!(
        "{LINE_PREFIX}{}: {reason}\n",
        thread.name().unwrap_or("a test")
    );
    // The harness would capture `println!`.
    std::io::stdout().write_all(line.as_bytes()).unwrap();
}
