//! Sends requests to an API server and converts its error responses.

use super::cluster::Cluster;
use super::credentials::{Proof, Secret};
use crate::error::Error;
use crate::net::http::{self, Http};
use crate::net::tls::{self, Pem};
use crate::world::{Unpoisoned, World};
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Request, Response, StatusCode, Url};
use serde_json::Value;
use std::io;
use std::sync::Mutex;

/// The API server of one namespace.
pub(super) struct Api {
    pub(super) http: Http,
    pub(super) cluster: Cluster,
    /// The client certificate in use, if it came from an exec plugin.
    certificate: Mutex<Option<Secret>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ApiReply {
    Done(Value),
    /// The object does not exist.
    Missing,
    /// The object is not in the state that the request expects. Nothing was changed.
    Conflict,
}

impl Api {
    /// Does not connect yet. Fails with `Config` for invalid settings.
    pub(super) fn new(cluster: Cluster, world: &World) -> Result<Api, Error> {
        let http = Http::new(cluster.route.clone(), world)?;
        Ok(Api { http, cluster, certificate: Mutex::default() })
    }

    pub(super) fn leases(&self, rest: &str) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases{rest}", self.cluster.namespace)
    }

    /// Sends a request and parses the response.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ApiReply, Error> {
        let response = self.open(method, path, body).await?;
        let status = response.status();
        let lost = |error: reqwest::Error| self.http.request_error(self.place(), &error);
        let text = response.bytes().await.map_err(lost)?;
        let answer: Value = serde_json::from_slice(&text).unwrap_or_default();
        match status {
            // An empty result would read as a free lock.
            _ if status.is_success() && !answer.is_object() => {
                Err(Error::unexpected_reply("the server's response is not JSON")
                    .with_server(self.place()))
            }
            _ if status.is_success() => Ok(ApiReply::Done(answer)),
            StatusCode::NOT_FOUND => Ok(ApiReply::Missing),
            StatusCode::CONFLICT => Ok(ApiReply::Conflict),
            _ => Err(self.refusal(status, &answer)),
        }
    }

    /// Sends a request, and repeats it with new credentials if the old ones are rejected.
    pub(super) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let response = self.send(method.clone(), path, body).await?;
        // Safe to repeat: an unauthorized request was not executed.
        if response.status() == StatusCode::UNAUTHORIZED && self.cluster.credentials.renew().await {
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
        let Proof { authorization, certificate } =
            self.cluster.credentials.proof(self.http.world()).await?;
        if let Some((certificate, key)) = certificate {
            self.show(certificate, &key)?;
        }
        // A merge patch changes only the fields that it names.
        let kind = match method {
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
            let unusable = |_| Error::permission("the token is not a valid HTTP header value");
            let mut bearer = HeaderValue::from_str(&authorization).map_err(unusable)?;
            bearer.set_sensitive(true);
            headers.insert(AUTHORIZATION, bearer);
        }
        if let Some(body) = body {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            *request.body_mut() = Some(body.to_string().into());
        }
        let sent = self.http.client()?.execute(request).await;
        let response = sent.map_err(|error| self.http.request_error(self.place(), &*error))?;
        self.http.on_response(response.status(), response.headers());
        Ok(response)
    }

    /// Switches to the client certificate from an exec plugin, unless it is already in use.
    fn show(&self, certificate: Secret, key: &Secret) -> Result<(), Error> {
        let mut shown = self.certificate.locked();
        if shown.as_ref() != Some(&certificate) {
            let origin = "the output of the kubeconfig's plugin";
            let own = [&certificate, key].map(|it| Pem { text: it.0.as_bytes(), origin });
            self.http.set_tls_config(tls::client_config_from_pem(
                self.cluster.verifier.clone(),
                Some(own.into()),
            )?);
            *shown = Some(certificate);
        }
        Ok(())
    }

    /// Returns the server's address without the scheme.
    pub(super) fn place(&self) -> &str {
        self.cluster.server.split_once("://").map_or(&*self.cluster.server, |(_, place)| place)
    }

    fn refusal(&self, status: StatusCode, answer: &Value) -> Error {
        let namespace = &self.cluster.namespace;
        let error = match status {
            StatusCode::UNAUTHORIZED => {
                Error::permission("the server refuses the token or the certificate of this client")
            }
            StatusCode::FORBIDDEN => Error::permission(format!(
                "this user may not do that with leases in the namespace {namespace:?}: it needs the verbs get, list, watch, create, patch and delete"
            )),
            _ if http::is_throttled(status) => http::throttled_error(status),
            _ => http::unexpected_status(status),
        };
        let why = answer["message"].as_str().unwrap_or("no reason given");
        error.with_server(self.place()).caused_by(io::Error::other(why.to_owned()))
    }

    pub(super) fn no_namespace(&self) -> Error {
        Error::config(format!("there is no namespace {:?} in this cluster", self.cluster.namespace))
    }
}
