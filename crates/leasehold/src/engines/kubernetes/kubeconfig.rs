//! Reads the kubeconfig files that kubectl would merge.

use super::credentials::{ExecPlugin, Secret, UserCredentials};
use crate::error::Error;
use crate::net::file;
use crate::net::tls::Pem;
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use yaml_rust2::Yaml;

/// The parsed files, each with its directory.
pub(super) struct Kubeconfig(Vec<(PathBuf, Yaml)>);

/// A context, cluster or user, and the directory that its relative paths start from.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    folder: &'a Path,
    fields: &'a Yaml,
}

/// The namespace, cluster and user of one context.
pub(super) struct ContextEntries<'a> {
    /// `None` if it has a form that is not read.
    pub(super) namespace: Option<&'a str>,
    pub(super) cluster: Entry<'a>,
    pub(super) user: Entry<'a>,
}

impl Kubeconfig {
    /// Reads the files in order of precedence. Fails with `Config` if one cannot be read.
    pub(super) fn read(files: &[PathBuf]) -> Result<Kubeconfig, Error> {
        let mut documents = Vec::new();
        for file in files {
            let read_error = |error: String| {
                let message = format!("the kubeconfig {} cannot be read: {error}", file.display());
                Error::config(message)
            };
            let text = file::read_text(file).map_err(|error| read_error(error.to_string()))?;
            let parsed = super::yaml::load(&text).map_err(read_error)?;

            let folder = file.parent().unwrap_or(Path::new("")).to_owned();
            documents.extend(parsed.into_iter().next().map(|document| (folder, document)));
        }

        Ok(Kubeconfig(documents))
    }

    /// Returns the named context, or else the current one. Fails with `Config` on a missing entry.
    pub(super) fn context(&self, name: Option<&str>) -> Result<ContextEntries<'_>, Error> {
        let mut files = self
            .0
            .iter()
            .map(|(folder, fields)| Entry { folder, fields });
        let name = name.or_else(|| files.find_map(|file| file.get_str("current-context")));
        let name = name.ok_or_else(|| {
            Error::config("the kubeconfig has no current context: add ?context=, or run kubectl config use-context")
        })?;

        let context = self.entry("context", name)?;
        let cluster = self.entry("cluster", context.get_str("cluster").unwrap_or_default())?;
        let user = match context.get_str("user") {
            Some(user) => self.entry("user", user)?,
            None => Entry {
                folder: Path::new(""),
                fields: &Yaml::BadValue,
            },
        };

        Ok(ContextEntries {
            namespace: context.namespace(),
            cluster,
            user,
        })
    }

    /// Returns the first entry of this kind and name.
    fn entry(&self, kind: &str, name: &str) -> Result<Entry<'_>, Error> {
        let found = self.0.iter().find_map(|(folder, document)| {
            let mut entries = document[&*format!("{kind}s")].as_vec()?.iter();
            let entry = entries.find(|entry| entry["name"].as_str() == Some(name))?;
            Some(Entry {
                folder,
                fields: &entry[kind],
            })
        });
        found.ok_or_else(|| Error::config(format!("the kubeconfig has no {kind} {name:?}")))
    }
}

impl<'a> Entry<'a> {
    /// Returns a string field. As in kubectl, an empty one counts as absent.
    pub(super) fn get_str(self, name: &'a str) -> Option<&'a str> {
        self.fields[name].as_str().filter(|text| !text.is_empty())
    }

    /// Returns a context's namespace, or `None` if it is no string or comes from a merge key. The
    /// stored locks of such a context may be in `default`, so the URL has to name the namespace.
    fn namespace(self) -> Option<&'a str> {
        let is_merged = self.fields["namespace"].is_badvalue();
        match find_merged(self.fields, "namespace") {
            None | Some(Yaml::Null) => Some("default"),
            Some(Yaml::String(name)) if name.is_empty() || name == "default" => Some("default"),
            Some(Yaml::String(name)) if !is_merged => Some(name),
            Some(_) => None,
        }
    }

    /// Returns a cluster's URL, without a trailing slash.
    pub(super) fn server(self) -> String {
        let server = self
            .get_str("server")
            .unwrap_or_default()
            .trim_end_matches('/');
        if server.contains("://") {
            server.to_owned()
        } else {
            format!("https://{server}")
        }
    }

    pub(super) fn is_insecure(self) -> bool {
        self.fields["insecure-skip-tls-verify"].as_bool() == Some(true)
    }

    /// Returns the decoded field `NAME-data`, or else the content of the file that `NAME` points
    /// to. Fails with `Config` if that cannot be read.
    pub(super) fn data_or_file(self, name: &str) -> Result<Option<Pem>, Error> {
        let origin = format!("{name} of the kubeconfig");
        let read_error = |error: &dyn std::fmt::Display| {
            Error::config(format!("{origin} cannot be read: {error}"))
        };

        if let Some(data) = self.get_str(&format!("{name}-data")) {
            let data: String = data.split_whitespace().collect();
            let text = BASE64_STANDARD
                .decode(data)
                .map_err(|error| read_error(&error))?;
            return Ok(Some(Pem::from_text(text, &origin)));
        }

        let pem = self
            .get_str(name)
            .map(|path| Pem::from_file(&self.folder.join(path), &origin));
        pem.transpose().map_err(|error| read_error(&error))
    }
}

impl ContextEntries<'_> {
    /// Returns the `Impersonate-*` headers. Fails with `Config` for a value that is invalid in
    /// HTTP.
    pub(super) fn impersonation_headers(&self) -> Result<HeaderMap, Error> {
        let user = self.user.fields;
        let mut fields = vec![
            ("User".to_owned(), &user["as"]),
            ("Uid".to_owned(), &user["as-uid"]),
            ("Group".to_owned(), &user["as-groups"]),
        ];
        for (key, values) in user["as-user-extra"].as_hash().into_iter().flatten() {
            let key = utf8_percent_encode(key.as_str().unwrap_or_default(), NON_ALPHANUMERIC);
            fields.push((format!("Extra-{key}"), values));
        }

        let mut headers = HeaderMap::new();
        for (name, values) in fields {
            for value in to_strings(values).filter(|value| !value.is_empty()) {
                let name = HeaderName::try_from(format!("Impersonate-{name}")).ok();
                let (name, value) = name.zip(HeaderValue::try_from(value).ok()).ok_or_else(|| {
                    Error::config("the impersonated user in the kubeconfig is not a valid HTTP header value")
                })?;
                headers.append(name, value);
            }
        }

        Ok(headers)
    }

    /// Returns the source of the user's credentials. Fails with `Config` or `Unsupported`.
    pub(super) fn credentials(&self) -> Result<UserCredentials, Error> {
        let user = self.user;
        let file = user.get_str("tokenFile").map(|file| user.folder.join(file));
        if let Some(file) = file.filter(|file| file.exists() || user.get_str("token").is_none()) {
            return UserCredentials::from_file(file);
        }

        if let Some(token) = user.get_str("token") {
            return Ok(UserCredentials::Fixed(Secret::bearer(token)));
        }

        if let Some((name, password)) = user.get_str("username").zip(user.get_str("password")) {
            let login = BASE64_STANDARD.encode(format!("{name}:{password}"));
            return Ok(UserCredentials::Fixed(Secret(
                format!("Basic {login}").into(),
            )));
        }

        if let Some(command) = user.fields["exec"]["command"].as_str() {
            return Ok(UserCredentials::Exec(Box::new(self.plugin(command)?)));
        }

        match &user.fields["auth-provider"] {
            Yaml::BadValue | Yaml::Null => Ok(UserCredentials::None),
            _ => Err(Error::unsupported(
                "the kubeconfig has an auth-provider, which is not supported: use an exec plugin",
            )),
        }
    }

    fn plugin(&self, command: &str) -> Result<ExecPlugin, Error> {
        let exec = Entry {
            fields: &self.user.fields["exec"],
            ..self.user
        };
        if exec.get_str("interactiveMode") == Some("Always") {
            return Err(Error::config(format!(
                "{command}, which the kubeconfig names, needs a terminal: log in with kubectl, and set interactiveMode: IfAvailable"
            )));
        }

        let mut info = json!({
            "apiVersion": exec.get_str("apiVersion").unwrap_or_default(),
            "kind": "ExecCredential",
            "spec": { "interactive": false },
        });
        if exec.fields["provideClusterInfo"].as_bool() == Some(true) {
            info["spec"]["cluster"] = self.cluster_info()?;
        }

        let pairs = exec.fields["env"].as_vec().into_iter().flatten();
        let pairs = pairs.filter_map(|pair| {
            to_strings(&pair["name"])
                .next()
                .zip(to_strings(&pair["value"]).next())
        });
        let variables = pairs.chain([("KUBERNETES_EXEC_INFO".to_owned(), info.to_string())]);

        // A command with a slash is relative to the kubeconfig's directory.
        let command = if command.contains('/') {
            exec.folder.join(command)
        } else {
            command.into()
        };
        let mut plugin = ExecPlugin::new(
            command,
            to_strings(&exec.fields["args"]).collect(),
            variables.collect(),
        );
        plugin.install_hint = exec.get_str("installHint").map(str::to_owned);
        Ok(plugin)
    }

    /// Returns the cluster information for a plugin with `provideClusterInfo`.
    fn cluster_info(&self) -> Result<Value, Error> {
        let cluster = self.cluster;
        let mut info = json!({ "server": cluster.server() });
        for name in [
            "tls-server-name",
            "insecure-skip-tls-verify",
            "proxy-url",
            "disable-compression",
        ] {
            if !cluster.fields[name].is_badvalue() {
                info[name] = to_json(&cluster.fields[name]);
            }
        }

        if let Some(ca) = cluster.data_or_file("certificate-authority")? {
            info["certificate-authority-data"] = BASE64_STANDARD.encode(ca.text).into();
        }

        let mut extensions = cluster.fields["extensions"].as_vec().into_iter().flatten();
        let exec = extensions.find(|extension| {
            extension["name"].as_str() == Some("client.authentication.k8s.io/exec")
        });
        info["config"] = exec.map_or(Value::Null, |exec| to_json(&exec["extension"]));

        Ok(info)
    }
}

/// Returns a field of a mapping, or else of the first one that it merges with `<<` and that has it.
fn find_merged<'a>(mapping: &'a Yaml, name: &'a str) -> Option<&'a Yaml> {
    if !mapping[name].is_badvalue() {
        return Some(&mapping[name]);
    }

    match &mapping["<<"] {
        Yaml::Array(merged) => merged.iter().find_map(|merged| find_merged(merged, name)),
        merged @ Yaml::Hash(_) => find_merged(merged, name),
        _ => None,
    }
}

/// Returns the items of a list, or a single scalar. YAML reads an unquoted `1000` as a number.
fn to_strings(yaml: &Yaml) -> impl Iterator<Item = String> {
    let items = yaml
        .as_vec()
        .map_or(std::slice::from_ref(yaml), Vec::as_slice);
    items.iter().filter_map(|item| match to_json(item) {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    })
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) => text.as_str().into(),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Real(_) => yaml.as_f64().into(),
        Yaml::Boolean(flag) => (*flag).into(),
        Yaml::Array(items) => Value::Array(items.iter().map(to_json).collect()),
        Yaml::Hash(fields) => {
            let mut object = json!({});
            for (name, value) in fields {
                object[name.as_str().unwrap_or_default()] = to_json(value);
            }
            object
        }
        _ => Value::Null,
    }
}
