//! Builds the arm64 binary and the image's files as a release does, and runs `suites/arm64`.

use super::runner::GroupRun;
use crate::{dist, tree};
use std::io;

impl GroupRun<'_> {
    pub(super) fn run_arm64(&mut self) -> io::Result<()> {
        let root = self.setup.root;
        let context = self.temp_dir.join("image");
        dist::build(root, "aarch64")?;
        dist::write_image_context(root, &[dist::ARM64], &context)?;

        let mut pytest = self.pytest_command("suites/arm64")?;
        pytest.env("LEASEHOLD_IMAGE_CONTEXT", context);
        pytest.env("LEASEHOLD_ARM64_CACHE", tree::target(root).join("arm64"));
        self.run_pytest(&mut pytest)
    }
}
