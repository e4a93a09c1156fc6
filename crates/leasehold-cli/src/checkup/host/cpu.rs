//! Checks whether a CPU limit throttles this process, which delays its renewals.

use leasehold::diagnose::Finding;
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

/// With fewer scheduler periods, the throttling ratio is not meaningful.
const MIN_PERIODS: u64 = 20;

/// Checks the control group of this process.
pub fn check() -> Finding {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    evaluate(
        cpus,
        find_limit(Path::new("/sys/fs/cgroup"), &cgroups).as_ref(),
    )
}

#[derive(Clone, Debug, PartialEq)]
struct CpuLimit {
    /// The quota in CPUs, if there is one.
    cpus: Option<f64>,
    periods: u64,
    throttled: u64,
}

/// Finds the innermost cgroup with CPU statistics. `cgroups` is the text of `/proc/self/cgroup`.
fn find_limit(root: &Path, cgroups: &str) -> Option<CpuLimit> {
    let mut directories: Vec<PathBuf> = Vec::new();
    for line in cgroups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next()?;
        let path = parts.next()?.trim_start_matches('/');

        if controllers.is_empty() {
            directories.extend([root.join(path), root.join("unified").join(path)]);
        } else if controllers.split(',').any(|controller| controller == "cpu") {
            // In a container the group's own directory may be mounted as the root.
            directories.extend([
                root.join(controllers).join(path),
                root.join("cpu").join(path),
                root.join("cpu"),
            ]);
        }
    }
    directories.push(root.to_owned());

    directories
        .iter()
        .find_map(|directory| read_limit(directory))
}

fn read_limit(directory: &Path) -> Option<CpuLimit> {
    let stat = fs::read_to_string(directory.join("cpu.stat")).ok()?;
    let fields: HashMap<&str, u64> = stat
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
        .collect();

    let periods = *fields.get("nr_periods")?;
    let throttled = *fields.get("nr_throttled")?;
    Some(CpuLimit {
        cpus: read_quota(directory),
        periods,
        throttled,
    })
}

fn read_quota(directory: &Path) -> Option<f64> {
    let read_number = |file: &str| {
        fs::read_to_string(directory.join(file))
            .ok()?
            .trim()
            .parse::<f64>()
            .ok()
    };

    // cgroup v2 has both numbers in one file, and v1 has a file for each.
    if let Ok(text) = fs::read_to_string(directory.join("cpu.max")) {
        let (quota, period) = text.trim().split_once(' ')?;
        return Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?);
    }

    let quota = read_number("cpu.cfs_quota_us").filter(|&quota| quota > 0.0)?;
    Some(quota / read_number("cpu.cfs_period_us")?)
}

fn evaluate(cpus: usize, limit: Option<&CpuLimit>) -> Finding {
    let id = "host.cpu";
    let ok_title = "no CPU limit throttles this process";
    let Some(limit) = limit else {
        return Finding::ok(
            id,
            ok_title,
            format!("{cpus} processors; no cgroup limit found"),
        );
    };

    let allowed = limit.cpus.map_or("no limit".into(), |cpus| {
        format!("limited to {cpus:.2} of them")
    });
    let observed = format!(
        "{cpus} processors, {allowed}; throttled in {} of {} periods",
        limit.throttled, limit.periods
    );

    let percent = if limit.periods < MIN_PERIODS {
        0
    } else {
        limit.throttled * 100 / limit.periods
    };
    let finding = match percent {
        0..=4 => return Finding::ok(id, ok_title, observed),
        5..=24 => Finding::note(id, "a CPU limit throttles this process at times", observed),
        _ => Finding::warning(id, "a CPU limit throttles this process", observed),
    };

    finding
        .means("locks stay safe: a loss is detected locally at the lease deadline; but a throttled process renews late, loses short leases, and `leasehold run` may kill late")
        .remedy("docker update --cpus NUMBER NAME    # more than now; or raise limits.cpu of the pod, or CPUQuota= of the unit")
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::diagnose::Severity;
    use tempfile::TempDir;

    fn write_cgroup(dir: &TempDir, path: &str, files: &[(&str, &str)]) {
        let directory = dir.path().join(path);
        fs::create_dir_all(&directory).unwrap();
        for (name, text) in files {
            fs::write(directory.join(name), text).unwrap();
        }
    }

    #[test]
    fn limits_of_cgroup_v1_and_v2_are_found() {
        let dir = TempDir::new().unwrap();
        assert_eq!(find_limit(dir.path(), "0::/a/b\n"), None);

        let stat = "usage_usec 5\nnr_periods 100\nnr_throttled 40\nthrottled_usec 9\n";
        write_cgroup(
            &dir,
            "a/b",
            &[("cpu.stat", stat), ("cpu.max", "50000 100000\n")],
        );
        let expected = CpuLimit {
            cpus: Some(0.5),
            periods: 100,
            throttled: 40,
        };
        assert_eq!(find_limit(dir.path(), "0::/a/b\n"), Some(expected.clone()));

        let v1_files = [
            ("cpu.stat", stat),
            ("cpu.cfs_quota_us", "50000\n"),
            ("cpu.cfs_period_us", "100000\n"),
        ];
        write_cgroup(&dir, "cpu,cpuacct/c", &v1_files);
        assert_eq!(
            find_limit(dir.path(), "4:memory:/c\n2:cpu,cpuacct:/c\n0::/\n"),
            Some(expected)
        );

        write_cgroup(&dir, "a/b", &[("cpu.max", "max 100000\n")]);
        assert_eq!(find_limit(dir.path(), "0::/a/b\n").unwrap().cpus, None);
    }

    #[test]
    fn throttling_in_quarter_of_periods_is_warning() {
        let severity = |throttled, periods| {
            evaluate(
                2,
                Some(&CpuLimit {
                    cpus: Some(0.5),
                    periods,
                    throttled,
                }),
            )
            .severity
        };

        assert_eq!(
            (severity(0, 100), severity(10, 100), severity(25, 100)),
            (Severity::Ok, Severity::Note, Severity::Warning)
        );
        assert_eq!(
            (severity(5, 10), evaluate(2, None).severity),
            (Severity::Ok, Severity::Ok)
        );
    }
}
