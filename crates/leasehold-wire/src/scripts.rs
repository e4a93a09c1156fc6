//! The Lua scripts.

/// A Lua script.
#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    /// Its name, for errors.
    pub name: &'static str,
    /// The source text that is sent to the server.
    pub source: &'static str,
}

macro_rules! script {
    ($name:literal $(, after $shared:literal)?) => {
        Script {
            name: $name,
            source: concat!($(include_str!(concat!("lua/", $shared, ".lua")), "\n",)? include_str!(concat!("lua/", $name, ".lua"))),
        }
    };
}

pub(crate) static CLAIM: Script = script!("claim", after "queue");
pub(crate) static RELEASE: Script = script!("release", after "queue");
pub(crate) static RELEASE_BATCH: Script = script!("release_batch");
pub(crate) static RENEW: Script = script!("renew");
pub(crate) static RAISE: Script = script!("raise");
pub(crate) static INSPECT: Script = script!("inspect");
pub(crate) static REGISTRY: Script = script!("registry");
pub(crate) static DETACH: Script = script!("detach");
pub(crate) static FORGET: Script = script!("forget");
pub(crate) static RECORD_CREATE: Script = script!("record_create");
pub(crate) static RECORD_SWAP: Script = script!("record_swap");
pub(crate) static QUORUM_VOTE: Script = script!("quorum_vote");
pub(crate) static QUORUM_RELEASE: Script = script!("quorum_release");
pub(crate) static QUORUM_RENEW: Script = script!("quorum_renew");
pub(crate) static QUORUM_JOIN: Script = script!("quorum_join");
pub(crate) static PROBE_SHARD: Script = script!("probe_shard");
pub(crate) static PROBE_PUBLISH: Script = script!("probe_publish");

/// Returns all scripts, for preloading.
pub fn scripts() -> impl Iterator<Item = &'static Script> {
    ALL.into_iter().chain([&RELEASE_BATCH])
}

/// The scripts of version 0.3.0. The length is part of this type, so only [`scripts`] has newer ones.
pub static ALL: [&Script; 16] = [
    &CLAIM,
    &RELEASE,
    &RENEW,
    &RAISE,
    &INSPECT,
    &REGISTRY,
    &DETACH,
    &FORGET,
    &RECORD_CREATE,
    &RECORD_SWAP,
    &QUORUM_VOTE,
    &QUORUM_RELEASE,
    &QUORUM_RENEW,
    &QUORUM_JOIN,
    &PROBE_SHARD,
    &PROBE_PUBLISH,
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The comment that describes a script, up to its first line of code.
    fn header(script: &Script) -> &'static str {
        let start = script
            .source
            .find(&format!("-- {}.lua: ", script.name))
            .expect("the name and the purpose come first");
        let header = &script.source[start..];
        &header[..header.find("\nlocal ").expect("there is code")]
    }

    #[test]
    fn script_headers_have_all_sections() {
        for script in scripts() {
            for part in [
                "\n-- KEYS    1 ",
                "\n-- ARGV    ",
                "\n-- returns ",
                "\n-- O(",
            ] {
                assert!(
                    header(script).contains(part),
                    "{} lacks {part:?}",
                    script.name
                );
            }
        }
    }

    #[test]
    fn script_headers_list_every_key_and_argument() {
        for script in scripts() {
            let (keys, args) = header(script)
                .split_once("-- ARGV")
                .expect("a list of arguments");
            for n in 1..20 {
                for (table, list) in [("KEYS", keys), ("ARGV", args)] {
                    let used = script.source.contains(&format!("{table}[{n}]"));
                    assert!(
                        !used || list.contains(&format!("{n} ")),
                        "{}: {table}[{n}]",
                        script.name
                    );
                }
            }
        }
    }

    #[test]
    fn scripts_do_not_build_key_names() {
        for script in scripts() {
            let code: Vec<&str> = script
                .source
                .lines()
                .filter(|line| !line.trim_start().starts_with("--"))
                .collect();
            assert!(!code.concat().contains("\\1"), "{}", script.name);
        }
    }
}
