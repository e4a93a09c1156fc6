//! Finds the cluster: by the service account of a pod, or by a kubeconfig.

use super::credentials::{Credentials, Plugin};
use crate::error::Error;
use crate::net::http::Trust;
use crate::net::tls::client_config_of;
use crate::url::settings::StoreUrl;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::path::{Path, PathBuf};
use std::{env, fs};
use yaml_rust2::{Yaml, YamlLoader};

/// What Kubernetes gives to each pod.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// What a URL says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Address {
    /// Empty for the namespace of the pod or of the context.
    pub(super) namespace: String,
    context: Option<String>,
    kubeconfig: Option<String>,
    /// `None` if the URL does not say: then they are hashed, with a warning.
    pub(super) lease_names: Option<LeaseNames>,
}

/// Which lease a lock has if its name ends in `-` and 16 hexadecimal digits, as hashed names do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseNames {
    /// One with a hash behind the name, as in all earlier versions.
    Hashed,
    /// The one of exactly this name, which another program may use too.
    Literal,
}

/// An API server, and who this client is to it.
#[derive(Debug)]
pub(super) struct Cluster {
    /// `https://HOST:PORT`, without a slash at its end.
    pub(super) server: String,
    pub(super) namespace: String,
    pub(super) trust: Trust,
    pub(super) credentials: Credentials,
}

/// Reads a URL.
///
/// # Errors
/// Config, for a URL that cannot be read.
pub(super) fn read(url: &str) -> Result<Address, Error> {
    let own = StoreUrl::split(url, &["context", "kubeconfig", "lease_names"])?;
    let is_label =
        own.hosts.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if !is_label || own.login().is_some() || !own.path.trim_matches('/').is_empty() {
        let why = "the URL names no namespace: write kubernetes://NAMESPACE; the server and the user are those of kubectl";
        return Err(Error::config(why));
    }
    own.refuse_others("context, kubeconfig and lease_names")?;
    let lease_names = match own.get("lease_names").map(str::to_ascii_lowercase).as_deref() {
        None => None,
        Some("hashed") => Some(LeaseNames::Hashed),
        Some("literal") => Some(LeaseNames::Literal),
        Some(_) => return Err(Error::config("the option lease_names is literal or hashed")),
    };
    let option = |name| own.get(name).map(str::to_owned);
    let (context, kubeconfig) = (option("context"), option("kubeconfig"));
    Ok(Address { namespace: own.hosts.clone(), context, kubeconfig, lease_names })
}

impl Cluster {
    /// Looks where kubectl looks.
    ///
    /// # Errors
    /// Config, if there is no cluster or a file cannot be used.
    pub(super) fn find(address: &Address) -> Result<Cluster, Error> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let named = address.kubeconfig.clone().or_else(|| variable("KUBECONFIG"));
        if named.is_none()
            && address.context.is_none()
            && let Some(host) = variable("KUBERNETES_SERVICE_HOST")
            && let Some(port) = variable("KUBERNETES_SERVICE_PORT")
        {
            return in_pod(
                address,
                &crate::url::settings::place(&host, port.parse().unwrap_or(443)),
            );
        }
        let at_home = || variable("HOME").unwrap_or_default() + "/.kube/config";
        let paths = named.clone().unwrap_or_else(at_home);
        // Several files are one. Some may not exist.
        let files: Vec<PathBuf> = env::split_paths(&paths).filter(|file| file.exists()).collect();
        if files.is_empty() {
            return Err(Error::config(match named {
                Some(paths) => format!("there is no kubeconfig {paths}"),
                None => {
                    "there is no cluster: run this in a pod, or name a kubeconfig by KUBECONFIG"
                        .to_owned()
                }
            }));
        }
        Kubeconfig::read(&files)?.cluster(address)
    }
}

fn in_pod(address: &Address, place: &str) -> Result<Cluster, Error> {
    let folder = Path::new(SERVICE_ACCOUNT);
    let read = |name: &str| {
        let path = folder.join(name);
        fs::read(&path).map_err(|error| {
            let why = "this pod has no service account: set automountServiceAccountToken";
            Error::config(why).caused_by(error)
        })
    };
    let namespace = match &*address.namespace {
        "" => String::from_utf8_lossy(&read("namespace")?).trim().to_owned(),
        namespace => namespace.to_owned(),
    };
    let trust = client_config_of(Some(&read("ca.crt")?), None)?;
    let credentials = Credentials::File(folder.join("token"));
    Ok(Cluster { server: format!("https://{place}"), namespace, trust, credentials })
}

/// The files that kubectl reads, each with its folder.
struct Kubeconfig(Vec<(PathBuf, Yaml)>);

/// An entry, and the folder that its paths count from.
type Entry<'a> = (&'a Path, &'a Yaml);

impl Kubeconfig {
    fn read(files: &[PathBuf]) -> Result<Kubeconfig, Error> {
        let mut documents = Vec::new();
        for file in files {
            let unusable = |error: String| {
                let why = format!("the kubeconfig {} cannot be read: {error}", file.display());
                Error::config(why)
            };
            let text = fs::read_to_string(file).map_err(|error| unusable(error.to_string()))?;
            let found =
                YamlLoader::load_from_str(&text).map_err(|error| unusable(error.to_string()))?;
            let folder = file.parent().unwrap_or(Path::new("")).to_owned();
            documents.extend(found.into_iter().next().map(|document| (folder, document)));
        }
        Ok(Kubeconfig(documents))
    }

    /// The entry `kind` with this name: the first one counts.
    fn entry(&self, kind: &str, name: &str) -> Result<Entry<'_>, Error> {
        let found = self.0.iter().find_map(|(folder, document)| {
            let mut entries = document[&*format!("{kind}s")].as_vec()?.iter();
            let entry = entries.find(|entry| entry["name"].as_str() == Some(name))?;
            Some((folder.as_path(), &entry[kind]))
        });
        found.ok_or_else(|| Error::config(format!("the kubeconfig has no {kind} {name:?}")))
    }

    fn cluster(&self, address: &Address) -> Result<Cluster, Error> {
        let current = || {
            let named =
                |(_, document): &(_, Yaml)| document["current-context"].as_str().map(str::to_owned);
            self.0.iter().find_map(named).filter(|name| !name.is_empty())
        };
        let context = address.context.clone().or_else(current).ok_or_else(|| {
            Error::config("the kubeconfig has no current context: add ?context=, or run kubectl config use-context")
        })?;
        let (_, context) = self.entry("context", &context)?;
        let cluster = self.entry("cluster", context["cluster"].as_str().unwrap_or_default())?;
        let user = match context["user"].as_str() {
            Some(user) => self.entry("user", user)?,
            None => (Path::new(""), &Yaml::BadValue),
        };
        let namespace = match &*address.namespace {
            "" => match context["namespace"].as_str() {
                None | Some("") => "default",
                Some(namespace) => namespace,
            },
            namespace => namespace,
        };
        for name in ["insecure-skip-tls-verify", "tls-server-name", "proxy-url"] {
            if !matches!(cluster.1[name], Yaml::BadValue | Yaml::Null | Yaml::Boolean(false)) {
                return Err(Error::unsupported(format!(
                    "the kubeconfig has {name}, which is not supported here"
                )));
            }
        }
        let server = cluster.1["server"].as_str().unwrap_or_default().trim_end_matches('/');
        let roots = content(cluster, "certificate-authority")?;
        let own = content(user, "client-certificate")?.zip(content(user, "client-key")?);
        let trust = match server.starts_with("http://") {
            true => crate::net::http::trust(None, false)?,
            false => client_config_of(roots.as_deref(), own)?,
        };
        let (server, namespace) = (server.to_owned(), namespace.to_owned());
        Ok(Cluster { server, namespace, trust, credentials: credentials(user)? })
    }
}

/// What an entry has as `NAME-data`, or in the file `NAME`.
fn content((folder, entry): Entry<'_>, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let unusable = |error: &dyn std::fmt::Display| {
        Error::config(format!("{name} of the kubeconfig cannot be read: {error}"))
    };
    if let Some(data) = entry[&*format!("{name}-data")].as_str() {
        let data: String = data.split_whitespace().collect();
        return BASE64_STANDARD.decode(data).map(Some).map_err(|error| unusable(&error));
    }
    let Some(file) = entry[name].as_str().filter(|file| !file.is_empty()) else { return Ok(None) };
    fs::read(folder.join(file)).map(Some).map_err(|error| unusable(&error))
}

fn credentials((folder, user): Entry<'_>) -> Result<Credentials, Error> {
    if let Some(file) = user["tokenFile"].as_str() {
        return Ok(Credentials::File(folder.join(file)));
    }
    if let Some(token) = user["token"].as_str() {
        return Ok(Credentials::Token(token.into()));
    }
    let exec = &user["exec"];
    let Some(command) = exec["command"].as_str() else {
        return match &user["auth-provider"] {
            Yaml::BadValue => Ok(Credentials::None),
            _ => Err(Error::unsupported(
                "the kubeconfig has an auth-provider, which kubectl has given up too: use an exec plugin",
            )),
        };
    };
    let texts = |list: &Yaml| -> Vec<String> {
        list.as_vec()
            .into_iter()
            .flatten()
            .filter_map(|text| Some(text.as_str()?.to_owned()))
            .collect()
    };
    let variables = exec["env"].as_vec().into_iter().flatten().filter_map(|pair| {
        Some((pair["name"].as_str()?.to_owned(), pair["value"].as_str()?.to_owned()))
    });
    // A command with a slash is a path that counts from the folder of the file.
    let command = match command.contains('/') {
        true => folder.join(command),
        false => command.into(),
    };
    let version = exec["apiVersion"].as_str().unwrap_or_default().to_owned();
    Ok(Credentials::Plugin(Plugin::new(
        command,
        texts(&exec["args"]),
        variables.collect(),
        version,
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
apiVersion: v1
current-context: here
clusters:
- name: one
  cluster: {server: 'http://127.0.0.1:8001/'}
contexts:
- name: here
  context: {cluster: one, user: me, namespace: apps}
- name: there
  context: {cluster: two, user: me}
- name: anywhere
  context: {cluster: one, user: me, namespace: ''}
users:
- name: me
  user:
    token: secret
";

    fn find(url: &str) -> Result<Cluster, Error> {
        let folder = tempfile::tempdir().unwrap();
        let (file, other) = (folder.path().join("config"), folder.path().join("other"));
        fs::write(&file, FILE).unwrap();
        let missing = "clusters: [{name: two, cluster: {server: 'http://b', insecure-skip-tls-verify: true}}]";
        fs::write(&other, missing).unwrap();
        let files = format!("{}:/no/file:{}", file.display(), other.display());
        Cluster::find(&Address { kubeconfig: Some(files), ..read(url)? })
    }

    #[test]
    fn a_kubeconfig_names_the_server_the_namespace_and_the_user() {
        let cluster = find("kubernetes:").unwrap();
        assert_eq!((&*cluster.server, &*cluster.namespace), ("http://127.0.0.1:8001", "apps"));
        assert!(matches!(cluster.credentials, Credentials::Token(_)));
        assert_eq!(find("kubernetes://jobs").unwrap().namespace, "jobs");
        assert_eq!(find("kubernetes:?context=anywhere").unwrap().namespace, "default");
    }

    #[test]
    fn a_kubeconfig_that_does_not_exist_is_named() {
        let address = read("kubernetes:?kubeconfig=/no/file").unwrap();
        let error = Cluster::find(&address).unwrap_err().to_string();
        assert!(error.contains("no kubeconfig /no/file"), "{error}");
    }

    #[test]
    fn what_a_kubeconfig_lacks_is_named() {
        for (url, words) in [
            ("kubernetes:?context=nowhere", "no context \"nowhere\""),
            ("kubernetes:?context=there", "insecure-skip-tls-verify"),
            ("kubernetes://My_Space", "names no namespace"),
            ("kubernetes://a?contxt=b", "contxt"),
        ] {
            let error = find(url).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
