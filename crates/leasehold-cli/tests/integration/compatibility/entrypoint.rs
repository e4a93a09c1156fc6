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

#[test]
fn entrypoint_takes_a_grace_period_and_the_options_of_tini() {
    for options in [
        "--grace 0s -g -s -w -p SIGTERM -e 7",
        "--signal-group --subreaper --warn-on-reap --parent-death-signal TERM --success-exit 7",
    ] {
        let mut args = vec!["entrypoint"];
        args.extend(options.split(' '));
        args.extend(["--", "sh", "-c", "exit 7"]);

        assert_eq!(code(&TestDir::new().output(&args)), 0, "{options}");
    }
}
