//! Sends requests to an API server and converts its error responses.

use super::cluster::Cluster;
use super::credentials::{RequestAuth, Secret};
use crate::error::Error;
use crate::net::http::{self, Http};
use crate::net::tls::{self, Pem};
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Request, Response, StatusCode, Url};
use serde_json::Value;
use std::error::Error as StdError;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// For this long after a failed connection, a 403 counts as an outage. A server that is starting
/// denies every request until it has read the roles (kubernetes/kubernetes#121635).
const STARTUP_LIMIT: Duration = Duration::from_mins(1);

/// The API server of one namespace.
pub(super) struct Api {
    pub(super) http: Http,
    pub(super) cluster: Cluster,
    /// The client certificate in use, if it came from an exec plugin.
    certificate: Mutex<Option<Secret>>,
    /// True once the server has permitted a request.
    has_worked: AtomicBool,
    /// When a connection last failed after that, or a gateway had none.
    failed_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ApiResponse {
    Done(Value),
    /// The object does not exist.
    Missing,
    /// The object is not in the state that the request expects. Nothing was changed.
    Conflict,
}

impl Api {
    /// Does not connect yet. Fails with `Config` for invalid settings.
    pub(super) fn new(cluster: Cluster, runtime: &Runtime) -> Result<Api, Error> {
        let http = Http::new(cluster.route.clone(), runtime)?;
        Ok(Api {
            http,
            cluster,
            certificate: Mutex::default(),
            has_worked: AtomicBool::new(false),
            failed_at: Mutex::default(),
        })
    }

    pub(super) fn leases_path(&self, suffix: &str) -> String {
        format!(
            "/apis/coordination.k8s.io/v1/namespaces/{}/leases{suffix}",
            self.cluster.namespace
        )
    }

    /// Sends a request and parses the response.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ApiResponse, Error> {
        let response = self.request(method, path, body).await?;
        let status = response.status();
        let read_error = |error: reqwest::Error| self.on_failed_connection(&error);
        let text = response.bytes().await.map_err(read_error)?;
        let json: Value = serde_json::from_slice(&text).unwrap_or_default();

        match status {
            // An empty result would read as a free lock.
            _ if status.is_success() && !json.is_object() => {
                Err(Error::unexpected_reply("the server's response is not JSON")
                    .with_server(self.authority()))
            }
            _ if status.is_success() => Ok(ApiResponse::Done(json)),
            StatusCode::NOT_FOUND => Ok(ApiResponse::Missing),
            StatusCode::CONFLICT => Ok(ApiResponse::Conflict),
            _ => Err(self.status_error(status, &json)),
        }
    }

    /// Sends a request, and repeats it with new credentials if the old ones are rejected.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let response = self.send(method.clone(), path, body).await?;

        // Safe to repeat: an unauthorized request was not executed.
        if response.status() == StatusCode::UNAUTHORIZED
            && self.cluster.credentials.invalidate().await
        {
            return self.send(method, path, body).await;
        }

        Ok(response)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let RequestAuth {
            authorization,
            certificate,
        } = self
            .cluster
            .credentials
            .current(self.http.runtime())
            .await?;
        if let Some((certificate, key)) = certificate {
            self.use_certificate(certificate, &key)?;
        }

        // A merge patch changes only the fields that it names.
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let url = Url::parse(&format!("{}{path}", self.cluster.base)).map_err(|error| {
            Error::config("the address of the API server cannot be read").caused_by(error)
        })?;

        let mut request = Request::new(method, url);
        let headers = request.headers_mut();
        headers.clone_from(&self.cluster.headers);
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        if let Some(Secret(authorization)) = authorization {
            let invalid = |_| Error::permission("the token is not a valid HTTP header value");
            let mut bearer = HeaderValue::from_str(&authorization).map_err(invalid)?;
            bearer.set_sensitive(true);
            headers.insert(AUTHORIZATION, bearer);
        }

        if let Some(body) = body {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            *request.body_mut() = Some(body.to_string().into());
        }

        let sent = self.http.client()?.execute(request).await;
        let response = sent.map_err(|error| self.on_failed_connection(&*error))?;
        self.http.on_response(response.status(), response.headers());
        if response.status().is_success() {
            self.has_worked.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    fn on_failed_connection(&self, error: &(dyn StdError + 'static)) -> Error {
        self.record_outage();
        self.http.request_error(self.authority(), error)
    }

    fn record_outage(&self) {
        if self.has_worked.load(Ordering::Relaxed) {
            *self.failed_at.locked() = Some(self.http.runtime().now());
        }
    }

    fn may_be_starting(&self) -> bool {
        let now = self.http.runtime().now();
        let failed_at = *self.failed_at.locked();
        failed_at.is_some_and(|failed_at| now.since(failed_at) < STARTUP_LIMIT)
    }

    /// Switches to the client certificate from an exec plugin, unless it is already in use.
    fn use_certificate(&self, certificate: Secret, key: &Secret) -> Result<(), Error> {
        let mut current = self.certificate.locked();
        if current.as_ref() != Some(&certificate) {
            let origin = "the output of the kubeconfig's plugin";
            let identity = [&certificate, key].map(|secret| Pem::from_text(&*secret.0, origin));
            self.http.set_tls_config(tls::client_config_from_pem(
                self.cluster.verifier.clone(),
                Some(identity),
            )?);
            *current = Some(certificate);
        }
        Ok(())
    }

    /// Returns the server's address without the scheme.
    pub(super) fn authority(&self) -> &str {
        self.cluster
            .server
            .split_once("://")
            .map_or(&*self.cluster.server, |(_, rest)| rest)
    }

    fn status_error(&self, status: StatusCode, json: &Value) -> Error {
        // Behind a gateway, no connection fails while the server is down.
        if matches!(status.as_u16(), 502..=504) {
            self.record_outage();
        }

        let namespace = &self.cluster.namespace;
        let error = match status {
            StatusCode::UNAUTHORIZED => {
                Error::permission("the server refuses the token or the certificate of this client")
            }
            StatusCode::FORBIDDEN if self.may_be_starting() => Error::unavailable(
                "the server denies this user's request after an outage, and may still be starting",
            ),
            StatusCode::FORBIDDEN => Error::permission(format!(
                "this user lacks permissions on leases in the namespace {namespace:?}: it needs the verbs get, list, watch, create, patch and delete"
            )),
            _ if http::is_throttled(status) => http::throttled_error(status),
            _ => http::unexpected_status(status),
        };

        let reason = json["message"].as_str().unwrap_or("no reason given");
        error
            .with_server(self.authority())
            .caused_by(io::Error::other(reason.to_owned()))
    }

    pub(super) fn missing_namespace(&self) -> Error {
        Error::config(format!(
            "there is no namespace {:?} in this cluster",
            self.cluster.namespace
        ))
    }
}
