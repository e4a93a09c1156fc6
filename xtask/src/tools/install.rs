//! Installs missing tools, after it has said what and how much.

use super::apt::Apt;
use super::catalog::{Origin, recipe};
use super::{Tool, Toolbox};
use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

/// Installs as many of the missing tools as this user can, if the user agrees. A tool that cannot
/// be installed stays missing, which is no error.
pub fn install_missing(root: &Path, toolbox: &Toolbox) {
    let is_interactive = io::stdin().is_terminal() && io::stdout().is_terminal();
    let lacks_packages = !apt_packages(&toolbox.missing).is_empty();
    let apt = lacks_packages.then(|| Apt::find(is_interactive)).flatten();
    if let Some(apt) = &apt {
        println!("some tools are missing; updating the package lists");
        apt.update();
    }

    let plan = Plan::new(&toolbox.missing, |packages| {
        apt.as_ref().is_some_and(|apt| apt.offers(packages))
    });
    if plan.is_empty() {
        return;
    }
    plan.announce(apt.as_ref());
    if is_interactive && !is_confirmed() {
        return;
    }

    plan.execute(root, apt.as_ref());
}

/// Returns the Debian packages of `tools`.
pub fn apt_packages(tools: &BTreeSet<Tool>) -> Vec<&'static str> {
    let packages = tools.iter().flat_map(|tool| match recipe(*tool).origin {
        Origin::Apt(packages) => packages,
        _ => &[],
    });
    packages.copied().collect()
}

/// The missing tools that can be installed.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    from_apt: BTreeSet<Tool>,
    downloads: BTreeSet<Tool>,
}

impl Plan {
    fn new(missing: &BTreeSet<Tool>, apt_offers: impl Fn(&[&str]) -> bool) -> Plan {
        let is_offered =
            |tool: &Tool| matches!(recipe(*tool).origin, Origin::Apt(names) if apt_offers(names));
        let from_apt: BTreeSet<Tool> = missing.iter().copied().filter(is_offered).collect();

        let will_exist = |tool: &Tool| !missing.contains(tool) || from_apt.contains(tool);
        let can_download = |tool: &Tool| {
            let recipe = recipe(*tool);
            let Origin::Download(download) = recipe.origin else {
                return false;
            };
            download.package.exists_for_host()
                && will_exist(&download.package.installer())
                && recipe.requires.iter().all(will_exist)
        };
        let downloads = missing.iter().copied().filter(can_download).collect();

        Plan {
            from_apt,
            downloads,
        }
    }

    fn is_empty(&self) -> bool {
        self.from_apt.is_empty() && self.downloads.is_empty()
    }

    fn announce(&self, apt: Option<&Apt>) {
        if let Some(apt) = apt
            && !self.from_apt.is_empty()
        {
            let packages = apt_packages(&self.from_apt);
            println!("to install with apt-get: {}", packages.join(" "));
            for line in apt.describe(&packages) {
                println!("  {line}");
            }
            println!("  Debian may start the servers as services. The tests never use those.");
        }

        if !self.downloads.is_empty() {
            println!("to download into Cargo's target directory:");
        }
        for recipe in self.downloads.iter().copied().map(recipe) {
            if let Origin::Download(download) = recipe.origin {
                println!("  {}, about {} MB", recipe.name, download.megabytes);
            }
        }
    }

    fn execute(&self, root: &Path, apt: Option<&Apt>) {
        if let Some(apt) = apt
            && !self.from_apt.is_empty()
            && let Err(error) = apt.install(&apt_packages(&self.from_apt))
        {
            println!("{error}");
        }

        for recipe in self.downloads.iter().copied().map(recipe) {
            let Origin::Download(download) = recipe.origin else {
                continue;
            };
            println!("downloading {}", recipe.name);
            if let Err(error) = download.package.download(root) {
                println!("{} cannot be downloaded: {error}", recipe.name);
            }
        }
    }
}

fn is_confirmed() -> bool {
    print!("Continue? Otherwise the tests that need these are skipped. [Y/n] ");
    let _ = io::stdout().flush();

    let mut answer = String::new();
    let is_answered = io::stdin()
        .read_line(&mut answer)
        .is_ok_and(|length| length > 0);
    is_answered && is_yes(&answer)
}

fn is_yes(answer: &str) -> bool {
    ["", "y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_follow_the_packages_that_they_need() {
        let missing = BTreeSet::from([Tool::Redis, Tool::Redis6, Tool::Go]);

        let plan = Plan::new(&missing, |_| true);

        assert_eq!(plan.from_apt, [Tool::Redis].into());
        assert_eq!(plan.downloads, [Tool::Redis6].into());
    }

    #[test]
    fn user_without_root_downloads_only_what_will_run() {
        let missing = BTreeSet::from([Tool::Etcd, Tool::Kubernetes, Tool::Minio]);

        let plan = Plan::new(&missing, |_| false);

        assert_eq!(
            plan,
            Plan {
                from_apt: [].into(),
                downloads: [Tool::Minio].into()
            }
        );
    }

    #[test]
    fn nothing_is_downloaded_without_its_installer() {
        let missing = BTreeSet::from([Tool::Micromamba, Tool::Minio]);

        assert!(Plan::new(&missing, |_| true).is_empty());
    }

    #[test]
    fn package_that_is_not_offered_is_left_out() {
        let missing = BTreeSet::from([Tool::Chromium, Tool::Nginx]);

        let plan = Plan::new(&missing, |packages| packages != ["chromium"]);

        assert_eq!(plan.from_apt, [Tool::Nginx].into());
    }

    #[test]
    fn only_yes_or_enter_confirms() {
        assert!(["\n", "y\n", " Yes\r\n"].into_iter().all(is_yes));
        assert!(!["n\n", "NO\n", "what?\n"].into_iter().any(is_yes));
    }
}
