//! Finds the cluster from a pod's service account or from a kubeconfig.

use super::credentials::UserCredentials;
use super::kubeconfig::{ContextEntries, Kubeconfig};
use crate::error::Error;
use crate::net::http::HttpRoute;
use crate::net::tls::{self, Pem, Remedies, Roots, Verifier};
use crate::net::{Verify, file};
use crate::runtime::system::user_paths;
use crate::url::settings::{Settings, format_address};
use reqwest::Url;
use reqwest::header::{HOST, HeaderMap, HeaderValue};
use rustls::pki_types::ServerName;
use std::path::{Path, PathBuf};
use std::{env, io};

/// The directory that Kubernetes mounts into each pod.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// A parsed `kubernetes:` URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Address {
    /// Empty for the namespace of the pod or of the context.
    pub(super) namespace: String,
    context: Option<String>,
    kubeconfig: Option<String>,
    /// `None` if the URL does not choose between the pod's service account and the kubeconfig.
    in_cluster: Option<bool>,
    verify: Verify,
    /// `None` if the URL does not choose: names are then hashed, with a warning.
    pub(super) lease_names: Option<LeaseNames>,
}

/// Which lease a lock uses if its name ends in `-` and 16 hexadecimal digits, as hashed names do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseNames {
    /// The name with a hash appended, which is the default.
    Hashed,
    /// Exactly the lock's name, so that another program can share the lease.
    Literal,
}

/// An API server, and this client's credentials for it.
pub(super) struct Cluster {
    /// `https://HOST:PORT`, without a trailing slash.
    pub(super) server: String,
    /// The base URL of all requests. Its host is the TLS server name (SNI).
    pub(super) base: String,
    pub(super) namespace: String,
    pub(super) route: HttpRoute,
    /// Kept to rebuild the TLS settings when an exec plugin returns a client certificate.
    pub(super) verifier: Verifier,
    /// Sent with every request.
    pub(super) headers: HeaderMap,
    pub(super) credentials: UserCredentials,
    pub(super) warnings: Vec<ClusterWarning>,
}

/// A setting that endangers locks.
#[derive(Clone, Debug)]
pub(super) struct ClusterWarning {
    /// The id of the `doctor` finding.
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    pub(super) text: String,
}

const REMEDIES: Remedies = Remedies {
    roots: "set certificate-authority in the kubeconfig to the cluster's CA",
    host: "set tls-server-name in the kubeconfig",
    client: "set a valid client-certificate and client-key in the kubeconfig",
};

/// Parses a URL. Fails with `Config` if it is invalid.
pub(super) fn parse_url(url: &crate::url::Url) -> Result<Address, Error> {
    let settings = Settings::new(url)?;
    let namespace = url.hosts_text();
    let is_label = namespace
        .chars()
        .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if !is_label || url.login.is_some() || !url.path.trim_matches('/').is_empty() {
        let message = "the URL names no valid namespace: write kubernetes://NAMESPACE, with a-z, 0-9 and -; the server and the user come from the kubeconfig";
        return Err(Error::config(message));
    }
    settings.reject_unknown()?;

    let lease_names = match settings
        .get("lease_names")
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        None => None,
        Some("hashed") => Some(LeaseNames::Hashed),
        Some("literal") => Some(LeaseNames::Literal),
        Some(_) => return Err(settings.invalid("lease_names", "literal or hashed")),
    };

    let option = |name| settings.get(name).map(str::to_owned);
    let context = option("context");
    let kubeconfig = option("kubeconfig");
    let in_cluster = match settings
        .get("in_cluster")
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        None => None,
        Some("true") if context.is_none() && kubeconfig.is_none() => Some(true),
        Some("false") => Some(false),
        Some("true") => {
            return Err(settings.invalid("in_cluster", "false if context or kubeconfig is set"));
        }
        Some(_) => return Err(settings.invalid("in_cluster", "true or false")),
    };

    let verify = settings.verify;
    Ok(Address {
        namespace,
        context,
        kubeconfig,
        in_cluster,
        verify,
        lease_names,
    })
}

impl Address {
    fn namespace_or(&self, default: Option<&str>) -> Option<String> {
        if self.namespace.is_empty() {
            return default.map(str::to_owned);
        }
        Some(self.namespace.clone())
    }
}

impl Cluster {
    /// Searches like kubectl, but in a pod prefers the service account to `~/.kube/config`. Other
    /// pods keep their locks in the pod's cluster, and a client that used another cluster would not
    /// exclude them.
    ///
    /// # Errors
    /// `Config` if no cluster is found or a file is invalid.
    pub(super) fn find(address: &Address) -> Result<Cluster, Error> {
        let env_var = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        Cluster::find_in(address, env_var, Path::new(SERVICE_ACCOUNT))
    }

    fn find_in(
        address: &Address,
        env_var: impl Fn(&str) -> Option<String>,
        account_dir: &Path,
    ) -> Result<Cluster, Error> {
        let explicit = address.kubeconfig.clone().or_else(|| env_var("KUBECONFIG"));
        let default_path = || user_paths::home_dir(&env_var).unwrap_or_default() + "/.kube/config";
        let paths = explicit.clone().unwrap_or_else(default_path);
        // Several files are merged, and missing ones are skipped.
        let files: Vec<PathBuf> = env::split_paths(&paths)
            .filter(|file| file.exists())
            .collect();

        let pod = env_var("KUBERNETES_SERVICE_HOST").zip(env_var("KUBERNETES_SERVICE_PORT"));
        let pod = pod.map(|(host, port)| format_address(&host, port.parse().unwrap_or(443)));
        // Without any kubeconfig, the pod is used even if it has no token, so that the error names
        // the missing service account.
        let has_account = account_dir.join("token").exists() || files.is_empty();
        let prefers_pod = explicit.is_none() && address.context.is_none() && has_account;

        match (pod, address.in_cluster) {
            (Some(pod), Some(true)) => from_pod(address, &pod, account_dir),
            (None, Some(true)) => Err(Error::config(
                "in_cluster=true is set, but this process is not in a pod",
            )),
            (Some(pod), None) if prefers_pod => {
                let mut cluster = from_pod(address, &pod, account_dir)?;
                cluster
                    .warnings
                    .extend(kubectl_mismatch(&cluster, address, &files));
                Ok(cluster)
            }
            _ if files.is_empty() => Err(Error::config(match explicit {
                Some(paths) => format!("there is no kubeconfig {paths}"),
                None => "no cluster found: run in a pod, or set KUBECONFIG".to_owned(),
            })),
            _ => from_context(
                address,
                &Kubeconfig::read(&files)?.context(address.context.as_deref())?,
            ),
        }
    }

    fn new(
        server: String,
        verifier: Verifier,
        credentials: UserCredentials,
    ) -> Result<Cluster, Error> {
        let trust = tls::client_config_from_pem(verifier.clone(), None)?;
        let route = HttpRoute {
            remedies: &REMEDIES,
            ..HttpRoute::new(trust, &server)
        };

        let base = server.clone();
        let namespace = String::new();
        let headers = HeaderMap::new();
        let warnings = Vec::new();
        Ok(Cluster {
            server,
            base,
            namespace,
            route,
            verifier,
            headers,
            credentials,
            warnings,
        })
    }

    /// Sends `name` in the TLS handshake, since gateways route by it. The HTTP client takes that
    /// name from the URL. So the URL gets `name` as its host, while the connection and the `Host`
    /// header keep the real server. A proxy would connect to the URL's host, so behind a proxy this
    /// changes nothing and returns `None`; `name` is then only used for verification.
    fn set_sni(&mut self, name: &str) -> Option<()> {
        let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
        let has_proxy = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]
            .iter()
            .any(is_set);
        if self.route.proxy.is_some() || has_proxy && !self.route.is_local {
            return None;
        }

        let mut url = Url::parse(&self.server).ok()?;
        let host = url.host_str()?.to_owned();
        let authority = url.authority().to_owned();
        url.set_host(Some(name)).ok()?;

        self.headers
            .insert(HOST, HeaderValue::try_from(authority).ok()?);
        self.route.host = Some(host.trim_matches(['[', ']']).to_owned());
        self.base = url.as_str().trim_end_matches('/').to_owned();
        Some(())
    }
}

fn from_pod(address: &Address, authority: &str, account_dir: &Path) -> Result<Cluster, Error> {
    let no_account = |error: io::Error| {
        let message = "this pod has no service account: set automountServiceAccountToken";
        Error::config(message).caused_by(error)
    };

    let namespace = match &*address.namespace {
        "" => file::read_text(account_dir.join("namespace"))
            .map_err(no_account)?
            .trim()
            .to_owned(),
        namespace => namespace.to_owned(),
    };

    let roots =
        Pem::from_file(&account_dir.join("ca.crt"), "the pod's ca.crt").map_err(no_account)?;
    let verifier = tls::build_verifier(Roots::Loaded(&roots), address.verify, None)?;

    let credentials = UserCredentials::from_file(account_dir.join("token"))?;
    Ok(Cluster {
        namespace,
        ..Cluster::new(format!("https://{authority}"), verifier, credentials)?
    })
}

/// Warns if kubectl, which prefers the files, uses a different cluster or namespace than this pod.
fn kubectl_mismatch(pod: &Cluster, address: &Address, files: &[PathBuf]) -> Option<ClusterWarning> {
    let kubeconfig = Kubeconfig::read(files).ok()?;
    let context = kubeconfig.context(None).ok()?;
    let server = context.cluster.server();
    let namespace = address.namespace_or(context.namespace);
    let namespace = namespace.as_deref().unwrap_or("unknown");

    let url = Url::parse(&server).ok()?;
    let is_same_server = Url::parse(&pod.server).is_ok_and(|pod_url| pod_url == url)
        || url.host_str()?.starts_with("kubernetes.default");

    (!is_same_server || namespace != pod.namespace).then(|| ClusterWarning {
        id: "kubernetes.cluster",
        title: "kubectl uses another cluster or namespace than the locks",
        text: format!(
            "the locks are in this pod's cluster ({}, namespace {}), but kubectl uses ~/.kube/config ({server}, namespace {namespace}): add ?in_cluster=true to the URL to keep them here, or ?in_cluster=false to follow kubectl",
            pod.server, pod.namespace
        ),
    })
}

fn from_context(address: &Address, context: &ContextEntries<'_>) -> Result<Cluster, Error> {
    let ContextEntries {
        namespace,
        cluster: entry,
        user,
    } = *context;
    let server = entry.server();
    if Url::parse(&server).is_err() {
        return Err(Error::config(
            "the cluster of the kubeconfig has no server: set it to https://HOST:PORT",
        ));
    }

    let name = entry
        .get_str("tls-server-name")
        .map(|name| ServerName::try_from(name.to_owned()));
    let name = name
        .transpose()
        .map_err(|_| Error::config("tls-server-name in the kubeconfig is not a host name"))?;

    let ca = entry.data_or_file("certificate-authority")?;
    let roots = match &ca {
        _ if server.starts_with("http://") => Roots::SystemIfAny,
        Some(pem) => Roots::Loaded(pem),
        None => Roots::System,
    };

    // kubectl rejects the two settings together. Here a CA means that verification is wanted.
    let is_insecure = entry.is_insecure() && ca.is_none();
    let verify = if is_insecure {
        Verify::Nothing
    } else {
        address.verify
    };
    let verifier = tls::build_verifier(roots, verify, name.clone())?;

    let mut cluster = Cluster::new(server, verifier, context.credentials()?)?;
    cluster.namespace = address.namespace_or(namespace).ok_or_else(|| {
        Error::config(
            "the namespace in the kubeconfig is not a string, or comes from a merge key (<<): write kubernetes://NAMESPACE",
        )
    })?;
    cluster.headers = context.impersonation_headers()?;
    cluster.route.proxy = entry.get_str("proxy-url").map(parse_proxy).transpose()?;

    if let Some((certificate, key)) = user
        .data_or_file("client-certificate")?
        .zip(user.data_or_file("client-key")?)
    {
        let identity = Some([certificate, key]);
        cluster.route.tls = tls::client_config_from_pem(cluster.verifier.clone(), identity)?;
    }

    if let Some(ServerName::DnsName(name)) = name {
        cluster.set_sni(name.as_ref());
    }

    cluster.warnings.extend(is_insecure.then(|| ClusterWarning {
        id: "tls.verify",
        title: "the server's certificate is not fully verified",
        text: "the server's certificate is not verified (insecure-skip-tls-verify in the kubeconfig), so anyone on the network path can pose as the server and read the token".to_owned(),
    }));
    Ok(cluster)
}

/// The error does not repeat the URL, since it may hold a password.
fn parse_proxy(url: &str) -> Result<Url, Error> {
    let url = Url::parse(url)
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or_else(|| {
        Error::unsupported(
            "proxy-url of the kubeconfig must begin with http:// or https://: instead of SOCKS, forward a port and set tls-server-name",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const KUBECONFIG: &str = "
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
        let file = folder.path().join("config");
        let second_file = folder.path().join("other");
        fs::write(&file, KUBECONFIG).unwrap();
        let second_config =
            "clusters: [{name: two, cluster: {server: 'http://b', proxy-url: 'socks5://p'}}]";
        fs::write(&second_file, second_config).unwrap();
        let files = env::join_paths([file, "/no/file".into(), second_file]).unwrap();
        let files = files.into_string().unwrap();
        Cluster::find(&Address {
            kubeconfig: Some(files),
            ..parse_url(&crate::url::Url::parse(url).unwrap())?
        })
    }

    #[test]
    fn kubeconfig_sets_server_namespace_and_user() {
        let cluster = find("kubernetes:").unwrap();
        assert_eq!(
            (&*cluster.server, &*cluster.namespace),
            ("http://127.0.0.1:8001", "apps")
        );
        assert!(matches!(cluster.credentials, UserCredentials::Fixed(_)));
        assert_eq!(find("kubernetes://jobs").unwrap().namespace, "jobs");
        assert_eq!(
            find("kubernetes:?context=anywhere").unwrap().namespace,
            "default"
        );
    }

    fn namespace_with(url: &str, fields: &str) -> Result<String, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = KUBECONFIG.replace("namespace: apps", fields);
        fs::write(&file, format!("shared: &shared {{namespace: jobs}}{text}")).unwrap();
        let address = Address {
            kubeconfig: Some(file.path().display().to_string()),
            ..parse_url(&crate::url::Url::parse(url).unwrap())?
        };
        Ok(Cluster::find(&address)?.namespace)
    }

    #[test]
    fn merged_or_numeric_namespace_must_be_in_the_url() {
        for fields in [
            "<<: *shared",
            "<<: [{user: me}, *shared]",
            "<<: {<<: *shared}",
            "namespace: 2024",
            "namespace: 1e3",
            "namespace: true",
        ] {
            let message = namespace_with("kubernetes:", fields)
                .unwrap_err()
                .to_string();

            assert!(message.contains("kubernetes://NAMESPACE"), "{message}");
            assert_eq!(namespace_with("kubernetes://a", fields).unwrap(), "a");
        }
    }

    #[test]
    fn unambiguous_namespace_is_accepted() {
        for (fields, namespace) in [
            ("namespace: '2024'", "2024"),
            ("namespace: 2024-jobs", "2024-jobs"),
            ("namespace: null", "default"),
            ("<<: *shared, namespace: own", "own"),
            ("<<: {namespace: default}", "default"),
            ("<<: {extensions: []}", "default"),
        ] {
            assert_eq!(
                namespace_with("kubernetes:", fields).unwrap(),
                namespace,
                "{fields}"
            );
        }
    }

    #[test]
    fn pod_prefers_own_cluster_and_warns_unless_url_chooses() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path();
        let ca = include_str!("../../net/tls/test_certificates.pem");
        fs::create_dir(home.join(".kube")).unwrap();
        let files = [
            (".kube/config", KUBECONFIG),
            ("ca.crt", ca),
            ("namespace", "runners"),
            ("token", "t"),
        ];
        files
            .iter()
            .for_each(|(name, text)| fs::write(home.join(name), text).unwrap());
        let env_var = |name: &str| match name {
            "HOME" => Some(home.display().to_string()),
            "KUBERNETES_SERVICE_HOST" => Some("127.0.0.1".to_owned()),
            "KUBERNETES_SERVICE_PORT" => Some("1".to_owned()),
            _ => None,
        };
        let describe = |url: &str| {
            let cluster = Cluster::find_in(
                &parse_url(&crate::url::Url::parse(url).unwrap()).unwrap(),
                env_var,
                home,
            )
            .unwrap();
            format!(
                "{} {} {}",
                cluster.server,
                cluster.namespace,
                cluster.warnings.len()
            )
        };

        assert_eq!(describe("kubernetes:"), "https://127.0.0.1:1 runners 1");
        assert_eq!(
            describe("kubernetes:?in_cluster=true"),
            "https://127.0.0.1:1 runners 0"
        );
        assert_eq!(
            describe("kubernetes:?in_cluster=false"),
            "http://127.0.0.1:8001 apps 0"
        );
        let same_server = KUBECONFIG.replace("http://127.0.0.1:8001", "https://127.0.0.1:1");
        fs::write(home.join(".kube/config"), same_server).unwrap();
        assert_eq!(describe("kubernetes://jobs"), "https://127.0.0.1:1 jobs 0");
        fs::remove_file(home.join("token")).unwrap();
        assert_eq!(describe("kubernetes:"), "https://127.0.0.1:1 apps 0");
    }

    #[test]
    fn error_names_missing_kubeconfig() {
        let address =
            parse_url(&crate::url::Url::parse("kubernetes:?kubeconfig=/no/file").unwrap()).unwrap();
        let error = Cluster::find(&address).err().unwrap().to_string();
        assert!(error.contains("no kubeconfig /no/file"), "{error}");
    }

    #[test]
    fn error_names_invalid_url_or_kubeconfig_setting() {
        for (url, expected) in [
            ("kubernetes:?context=nowhere", "no context \"nowhere\""),
            ("kubernetes:?context=there", "proxy-url"),
            ("kubernetes://My_Space", "names no valid namespace"),
            ("kubernetes://a?contxt=b", "contxt"),
        ] {
            let error = find(url).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn certificate_authority_overrides_skip_tls_verify() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config");
        let ca_file = folder.path().join("ca.crt");
        fs::write(ca_file, include_str!("../../net/tls/test_certificates.pem")).unwrap();

        for (extra, warnings) in [("", 1), (", certificate-authority: ca.crt", 0)] {
            let server = format!("'https://127.0.0.1:1', insecure-skip-tls-verify: true{extra}");
            fs::write(
                &file,
                KUBECONFIG.replace("'http://127.0.0.1:8001/'", &server),
            )
            .unwrap();
            let kubeconfig = Some(file.display().to_string());
            let cluster = Cluster::find(&Address {
                kubeconfig,
                ..Address::default()
            })
            .unwrap();
            assert_eq!(cluster.warnings.len(), warnings, "{extra}");
        }
    }
}
