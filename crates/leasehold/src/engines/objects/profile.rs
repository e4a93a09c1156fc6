//! Reads credentials and regions from the AWS profile files.

use crate::error::Error;
use crate::net::file;
use crate::runtime::system::user_paths;
use configparser::ini::Ini;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use std::collections::HashMap;
use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

/// The settings of one profile.
#[derive(Clone, Debug)]
pub(super) struct Profile {
    /// `~/.aws/credentials`, unless overridden.
    credentials: PathBuf,
    /// `~/.aws/config`, unless overridden.
    config: Option<PathBuf>,
    name: String,
}

impl Profile {
    /// Finds the profile that AWS's own tools would use. `file` and `name` override their defaults.
    pub(super) fn find(file: Option<&str>, name: Option<&str>) -> Profile {
        let env_var = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let in_home =
            |name: &str| Path::new(&user_paths::home_dir(env_var).unwrap_or_default()).join(name);
        let or_default =
            |custom: Option<String>, name| custom.map_or_else(|| in_home(name), PathBuf::from);

        let profile = name.map(str::to_owned).or_else(|| env_var("AWS_PROFILE"));
        let profile = profile.or_else(|| env_var("AWS_DEFAULT_PROFILE"));
        let path = file
            .map(str::to_owned)
            .or_else(|| env_var("AWS_SHARED_CREDENTIALS_FILE"));

        Profile {
            credentials: or_default(path, ".aws/credentials"),
            config: file
                .is_none()
                .then(|| or_default(env_var("AWS_CONFIG_FILE"), ".aws/config")),
            name: profile.unwrap_or_else(|| "default".to_owned()),
        }
    }

    pub(super) fn setting(&self, name: &str) -> Option<String> {
        self.settings().remove(name)
    }

    /// Fails with `Config` if a file is malformed, or if neither has this profile. Otherwise a typing
    /// error would fall back to the host's role.
    pub(super) fn check_exists(&self) -> Result<(), Error> {
        let sections: Vec<Section> = self.sections().collect::<Result<_, _>>()?;
        if !sections.is_empty() || self.name == "default" {
            return Ok(());
        }

        let files = self
            .config
            .iter()
            .chain([&self.credentials])
            .map(|path| path.display().to_string());
        Err(Error::config(format!(
            "there is no AWS profile {:?} in {}: correct AWS_PROFILE or ?profile=",
            self.name,
            files.collect::<Vec<_>>().join(" or ")
        )))
    }

    /// True if the profile has an access key id, with or without its secret.
    pub(super) fn has_credentials(&self) -> bool {
        self.setting("aws_access_key_id").is_some()
    }

    /// Returns the token file and the role, if the profile has these instead of a key.
    pub(super) fn web_identity(&self) -> Option<(String, String)> {
        let identity = self
            .setting("web_identity_token_file")
            .zip(self.setting("role_arn"));
        if self.has_credentials() {
            None
        } else {
            identity
        }
    }

    /// Returns the access key. Fails with `Permission` if the profile has none.
    pub(super) fn credential(&self) -> Result<AwsCredential, Error> {
        let mut settings = self.settings();
        let key = settings
            .remove("aws_access_key_id")
            .zip(settings.remove("aws_secret_access_key"));
        let Some((key_id, secret_key)) = key else {
            let file = self.credentials.display();
            return Err(Error::permission(format!(
                "the profile {0:?} has no key in {file}: log in, and run eval \"$(aws configure export-credentials --profile {0} --format env)\"",
                self.name
            )));
        };

        Ok(AwsCredential {
            key_id,
            secret_key,
            token: settings.remove("aws_session_token"),
        })
    }

    /// True if the profile has settings that only AWS's own tools can turn into a key.
    pub(super) fn needs_login(&self) -> bool {
        let settings = self.settings();
        [
            "sso_session",
            "sso_start_url",
            "role_arn",
            "credential_process",
            "login_session",
        ]
        .iter()
        .any(|name| settings.contains_key(*name))
    }

    fn settings(&self) -> HashMap<String, String> {
        self.sections()
            .filter_map(Result::ok)
            .flatten()
            .filter_map(|(name, value)| Some((name.to_lowercase(), value?)))
            .filter(|(_, value)| !value.is_empty())
            .collect()
    }

    /// Returns this profile's sections of both files; later ones take precedence.
    fn sections(&self) -> impl Iterator<Item = Result<Section, Error>> {
        let mut sections = Vec::new();
        if let Some(config) = &self.config {
            sections.push(read_section(config, &format!("profile {}", self.name)));
            if self.name == "default" {
                sections.push(read_section(config, "default"));
            }
        }

        sections.push(read_section(&self.credentials, &self.name));
        sections.into_iter().filter_map(Result::transpose)
    }
}

type Section = HashMap<String, Option<String>>;

/// Returns the section `[wanted]` of a file. A file that cannot be opened has none.
fn read_section(path: &Path, wanted: &str) -> Result<Option<Section>, Error> {
    let malformed = |error| Error::config(format!("{} is malformed: {error}", path.display()));
    let text = match file::read_text(path) {
        Err(error) if error.kind() == io::ErrorKind::Other => Err(malformed(error.to_string()))?,
        text => text.unwrap_or_default(),
    };

    let mut parser = Ini::new_cs();
    // AWS has no comments after a value, and no settings outside of a section.
    parser.set_inline_comment_symbols(Some(&[]));
    parser.set_default_section("");

    let lines: Vec<String> = text.lines().map(with_plain_header).collect();
    let mut sections = parser.read(lines.join("\n")).map_err(malformed)?;
    Ok(sections.remove(&plain_name(wanted)))
}

/// AWS ignores the text after a header, and the quotes and extra spaces in it.
fn with_plain_header(line: &str) -> String {
    let header = line.trim_start().strip_prefix('[');
    match header.and_then(|header| header.split_once(']')) {
        Some((name, _)) => format!("[{}]", plain_name(name)),
        None => line.to_owned(),
    }
}

fn plain_name(name: &str) -> String {
    let name = name.replace('"', "");
    name.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads the files again for each request: another program may have renewed the credentials.
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    fn get_credential<'a, 'b>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        let wrap = |error| object_store::Error::Generic {
            store: "S3",
            source: Box::new(error),
        };
        Box::pin(std::future::ready(
            self.credential().map(Arc::new).map_err(wrap),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn profile_merges_config_and_credentials_files() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let credentials = file(
            "credentials",
            "# mine\n[default]\naws_access_key_id = A\naws_secret_access_key=b/c=\n\n[ci]\naws_access_key_id=C\n",
        );
        let config = file(
            "config",
            "[default]\nregion=eu-west-1\n[profile ci]\nrole_arn=x\n",
        );
        let profile = |name: &str| Profile {
            credentials: credentials.clone(),
            config: Some(config.clone()),
            name: name.to_owned(),
        };

        let default = profile("default").credential().unwrap();
        assert_eq!((&*default.key_id, &*default.secret_key), ("A", "b/c="));
        assert_eq!(
            profile("default").setting("region").as_deref(),
            Some("eu-west-1")
        );
        assert!(profile("ci").needs_login() && !profile("default").needs_login());
        let error = profile("ci").credential().unwrap_err().to_string();
        assert!(
            error.contains("\"ci\"") && error.contains("export-credentials"),
            "{error}"
        );
    }

    fn profile_in(config: &tempfile::NamedTempFile, text: &str, name: &str) -> Profile {
        fs::write(config.path(), text).unwrap();
        Profile {
            credentials: config.path().with_extension("missing"),
            config: Some(config.path().to_owned()),
            name: name.to_owned(),
        }
    }

    #[test]
    fn profile_may_be_saved_in_any_form_that_aws_reads() {
        let config = tempfile::NamedTempFile::new().unwrap();

        for text in [
            "\u{feff}[profile CI]\r\nRegion = a#b;c\r\n",
            "; note\n[profile  \"CI\"] # note\nregion=a#b;c\n# region=old",
            "[profile CI] # was [profile old]\nregion=a#b;c",
            "[profile \"CI\"]\nregion=a#b;c\n[profile CI]\noutput=json",
            "[profile ci]\nregion=other\n[profile CI]\ns3 =\n  max_queue_size = 5\nregion: a#b;c",
        ] {
            let profile = profile_in(&config, text, "CI");

            profile.check_exists().unwrap();
            assert_eq!(profile.setting("region").unwrap(), "a#b;c", "{text}");
        }
    }

    #[test]
    fn malformed_file_is_named_with_its_line() {
        let config = tempfile::NamedTempFile::new().unwrap();
        let profile = profile_in(&config, "[default]\n[profile ci\nregion=a", "default");

        let error = profile.check_exists().unwrap_err().to_string();

        assert!(error.contains("is malformed: line 2"), "{error}");
    }

    #[test]
    fn file_that_is_not_text_is_an_error() {
        let config = tempfile::NamedTempFile::new().unwrap();
        let profile = profile_in(&config, "[\0d\0", "default");

        let error = profile.check_exists().unwrap_err().to_string();

        assert!(error.contains("it is not text"), "{error}");
    }
}
