//! This process's command line, which every user of the host can read.

use std::ffi::OsString;
use std::sync::LazyLock;

/// Returns the arguments as they were before [`erase_passwords`].
pub fn original() -> &'static [OsString] {
    static ARGUMENTS: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());
    &ARGUMENTS
}

/// Overwrites each URL of a store that has a secret with its redacted form. A sandbox may forbid it.
#[cfg(target_os = "linux")]
pub fn erase_passwords() {
    use leasehold::url::Url;
    use std::os::unix::fs::FileExt;

    let mut offset = 0;
    let mut previous = None;
    for argument in original() {
        let text = argument.to_str().unwrap_or_default();
        let (option, value) = match text.split_once('=') {
            Some((option, value)) if option.starts_with("--") => (Some(option), value),
            _ => (previous, text),
        };

        if matches!(option, Some("--url" | "--fallback"))
            && let Ok(url) = Url::parse(value)
            && url.redacted() != url.text()
            && let Some(start) = super::procfs::own_arguments_address()
            && let Ok(memory) = std::fs::File::options().write(true).open("/proc/self/mem")
        {
            // The next argument must stay where it is.
            let mut replacement = url.redacted().into_bytes();
            replacement.resize(value.len(), b' ');
            let position = offset + text.len() - value.len();
            let _ = memory.write_all_at(&replacement, start + position as u64);
        }

        offset += argument.len() + 1;
        previous = Some(text);
    }
}
