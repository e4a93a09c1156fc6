//! A test group, and the columns of its row.

use super::binaries::TestBinary;
use super::clients::Client;
use super::parts::REST;
use super::redis_versions::RedisVersions;
use super::schedule::Job;
use super::selection::Selection;
use super::windows::WindowsSuite;
use crate::tools::Tool;

/// A set of tests that is scheduled and reported as a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub kind: Kind,
    pub needs: Needs,
    /// The name of the part of `--long` that runs it.
    pub part: &'static str,
    /// The beginnings of the names of the tests that only `--long` runs.
    pub combinations: &'static [&'static str],
    pub extra_binary: Option<ExtraBinary>,
    pub(super) is_long_only: bool,
    pub(super) redis_versions: RedisVersions,
    lane: Lane,
    is_exclusive_if_long: bool,
    is_cpu_bound: bool,
    is_repeated: bool,
    start_order: u8,
}

/// What a group runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Runs selected tests of the test binaries.
    Rust(Selection),
    /// Runs the examples in the API documentation.
    DocTests,
    /// Checks the CLI's shell completion scripts and man page.
    Completions,
    /// Runs pytest in this directory, with these arguments.
    Python(&'static str, Vec<String>),
    /// Runs the tests of the Java, Node.js or Go client.
    Client(&'static Client),
    /// Checks the documents.
    Docs,
    /// Installs the CLI and the libraries outside of the checkout.
    Install,
    /// Compiles the CLI and the library with the documented commands.
    Builds,
    /// Lints the library with each engine alone.
    Features,
    /// Lints the library, the CLI and their tests for Windows.
    WindowsLints,
    /// Type-checks the library, the CLI, xtask and their tests for macOS.
    Macos,
    /// Runs the Windows build under Wine.
    Windows(WindowsSuite),
    /// Runs the network test briefly, with its negative controls and scripted faults.
    Chaos,
    /// Runs the shipped arm64 binary and the container image in a virtual machine.
    Arm64,
    /// Runs the examples in the manual of the last release.
    ReleasedExamples,
    /// Compares what this build and the last release serve of the same requests.
    Traffic,
    /// Lints the result of `cargo xtask release`.
    PreparedRelease,
}

/// The tools of a group. `--only` installs no others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Without one of these, the whole group is skipped.
    pub all_tests: Vec<Tool>,
    /// Without one of these, only the tests that use it are skipped.
    pub some_tests: Vec<Tool>,
}

impl Needs {
    pub fn tools(&self) -> Vec<Tool> {
        [&self.all_tests[..], &self.some_tests].concat()
    }
}

/// Another build of the CLI that a group's Rust tests get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtraBinary {
    /// The debug build of the last release, which takes minutes to build.
    LastRelease,
    /// The optimized static binary, with `--long`.
    Shipped,
}

/// When a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Concurrently with other groups.
    Shared,
    /// Concurrently with the shared lane, at a low priority.
    Background,
    /// After all others, one group at a time.
    Exclusive,
}

/// The columns of a row.
impl Group {
    pub fn new(name: &str, kind: Kind) -> Group {
        Group {
            name: name.into(),
            kind,
            needs: Needs::default(),
            part: REST,
            combinations: &[],
            extra_binary: None,
            is_long_only: false,
            redis_versions: RedisVersions::default(),
            lane: Lane::Shared,
            is_exclusive_if_long: false,
            is_cpu_bound: false,
            is_repeated: false,
            start_order: u8::MAX,
        }
    }

    /// Adds tools that all its tests need.
    pub(super) fn requires(mut self, tools: &[Tool]) -> Group {
        self.needs.all_tests.extend(tools);
        self
    }

    /// Adds tools that some of its tests need. A Rust test that asks for any other tool fails.
    pub(super) fn uses(mut self, tools: &[Tool]) -> Group {
        self.needs.some_tests.extend(tools);
        self
    }

    pub(super) fn in_part(self, part: &'static str) -> Group {
        Group { part, ..self }
    }

    pub(super) fn long_only(mut self) -> Group {
        self.is_long_only = true;
        self
    }

    /// Leaves these tests to `--long`, since each only repeats a behaviour on one more store. A test
    /// of what is special about a store does not belong here.
    pub(super) fn combinations(mut self, prefixes: &'static [&'static str]) -> Group {
        self.combinations = prefixes;
        self
    }

    pub(super) fn with_binary(mut self, binary: ExtraBinary) -> Group {
        self.extra_binary = Some(binary);
        self
    }

    /// For a group that only computes, and whose result does not depend on real time.
    pub(super) fn background(mut self) -> Group {
        self.lane = Lane::Background;
        self
    }

    /// For a group that compares speeds, renews hundreds of leases a second, or starts so many
    /// processes that other groups would lose their leases.
    pub(super) fn exclusive(mut self) -> Group {
        self.lane = Lane::Exclusive;
        self.cpu_bound()
    }

    /// For a group whose long tests measure speed or load, or change files that others use.
    pub(super) fn exclusive_if_long(mut self) -> Group {
        self.is_exclusive_if_long = true;
        self
    }

    pub(super) fn cpu_bound(mut self) -> Group {
        self.is_cpu_bound = true;
        self
    }

    /// For a group that runs many copies of each test concurrently, and far more with `--long`.
    pub(super) fn repeated(mut self) -> Group {
        self.is_repeated = true;
        self
    }

    /// The slowest groups start first, so that none of them is left running alone at the end.
    pub(super) fn starts_as(mut self, number: u8) -> Group {
        self.start_order = number;
        self
    }
}

impl Group {
    /// Returns true if the group is `name` or a part of it, as `python/fence` is of `python`.
    pub fn is_in(&self, name: &str) -> bool {
        self.name == name || self.name.split('/').next() == Some(name)
    }

    /// Returns true if the group selects a Rust test of these binaries that is not ignored.
    pub fn has_tests_in(&self, binaries: &[TestBinary]) -> bool {
        let Kind::Rust(selection) = &self.kind else {
            return false;
        };

        binaries.iter().any(|binary| {
            let mut tests = binary.tests.iter();
            tests.any(|test| {
                selection.selects(binary.target.as_deref(), test) && !binary.ignored.contains(test)
            })
        })
    }

    /// Returns true if the default run leaves out the test with this full name.
    pub fn is_combination(&self, test: &str) -> bool {
        let mut prefixes = self.combinations.iter();
        prefixes.any(|prefix| test.starts_with(prefix))
    }

    pub fn lane(&self, long: bool) -> Lane {
        if long && self.is_exclusive_if_long {
            return Lane::Exclusive;
        }
        self.lane
    }

    /// Returns true if its tests mostly wait, so that it can run more of them than there are cores.
    pub fn mostly_waits(&self, long: bool) -> bool {
        !self.is_cpu_bound || !long && self.is_repeated
    }

    pub fn start_order(&self) -> u8 {
        self.start_order
    }
}

impl Job for Group {
    fn is_cpu_bound(&self) -> bool {
        self.is_cpu_bound
    }
}
