//! Runs a function of the test binary in a child process.

/// Returns the arguments that make the test binary run only `function`. Pass `module_path!()`.
///
/// Mark the function `#[test]` and `#[ignore = "the entry point of a child process"]`, so that it
/// does not count as a passed test.
pub fn arguments(module: &str, function: &str) -> [String; 3] {
    // The name of a test does not include the crate.
    let name: Vec<&str> = module.split("::").skip(1).chain([function]).collect();
    ["--exact", &name.join("::"), "--ignored"].map(str::to_owned)
}
