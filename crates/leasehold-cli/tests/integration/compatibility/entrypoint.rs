//! `leasehold entrypoint`.

use crate::support::{TestDir, code, out};

#[test]
fn entrypoint_provides_binary_and_passes_exit_code() {
    let script = r#""$LEASEHOLD_PROGRAM" run a -q -- echo held; exit 7"#;
    let dir = TestDir::new();
    let mut command = dir.leasehold(&["entrypoint", "--", "sh", "-c", script]);

    let output = command.env_remove("LEASEHOLD_PROGRAM").output().unwrap();

    assert_eq!((code(&output), out(&output).trim()), (7, "held"));
}

#[test]
fn entrypoint_reports_a_signal_as_a_shell_does() {
    let output = TestDir::new().output(&["entrypoint", "--", "sh", "-c", "kill -TERM $$"]);

    assert_eq!(code(&output), 143);
}
