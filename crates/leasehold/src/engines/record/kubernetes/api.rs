//! Requests to an API server, and what its refusals mean.

use super::super::http::{self, Http};
use super::cluster::Cluster;
use super::credentials::Credentials;
use crate::error::Error;
use crate::world::World;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Method, Response, StatusCode};
use serde_json::Value;
use std::io;

/// The API server of one namespace.
pub(super) struct Api {
    pub(super) http: Http,
    world: World,
    server: String,
    pub(super) namespace: String,
    credentials: Credentials,
}

/// What a request has brought.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ApiReply {
    Done(Value),
    /// There is no such object.
    Missing,
    /// The object is another one than the request expects. Nothing was done.
    Conflict,
}

impl Api {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// Config for settings that cannot be used.
    pub(super) fn new(cluster: Cluster, world: &World) -> Result<Api, Error> {
        let Cluster { server, namespace, trust, credentials } = cluster;
        let http = Http::new(trust, &server, world)?;
        Ok(Api { http, world: world.clone(), server, namespace, credentials })
    }

    /// The path of the leases, and `rest` behind it.
    pub(super) fn leases(&self, rest: &str) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases{rest}", self.namespace)
    }

    /// Sends a request and reads the answer.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ApiReply, Error> {
        let response = self.open(method, path, body).await?;
        let status = response.status();
        let lost = |error: reqwest::Error| http::unanswered(self.place(), &error);
        let text = response.bytes().await.map_err(lost)?;
        let answer: Value = serde_json::from_slice(&text).unwrap_or_default();
        match status {
            // An empty result would read as a free lock.
            _ if status.is_success() && !answer.is_object() => {
                Err(Error::unknown_answer("the server's response is not JSON").at(self.place()))
            }
            _ if status.is_success() => Ok(ApiReply::Done(answer)),
            StatusCode::NOT_FOUND => Ok(ApiReply::Missing),
            StatusCode::CONFLICT => Ok(ApiReply::Conflict),
            _ => Err(self.refusal(status, &answer)),
        }
    }

    /// Sends a request. A token that has expired is replaced first.
    pub(super) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let response = self.send(method.clone(), path, body).await?;
        // Nothing was executed then.
        if response.status() == StatusCode::UNAUTHORIZED && self.credentials.renew().await {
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
        let token = self.credentials.token(&self.world).await?;
        // A patch changes what it names, and leaves the rest as it is.
        let kind = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let mut request = self.http.client()?.request(method, format!("{}{path}", self.server));
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, kind).body(body.to_string());
        }
        let sent = request.header(ACCEPT, "application/json").send().await;
        let response = sent.map_err(|error| http::unanswered(self.place(), &error))?;
        self.http.note(response.status(), response.headers());
        Ok(response)
    }

    /// The server without its scheme.
    fn place(&self) -> &str {
        self.server.split_once("://").map_or(&*self.server, |(_, place)| place)
    }

    fn refusal(&self, status: StatusCode, answer: &Value) -> Error {
        let namespace = &self.namespace;
        let error = match status {
            StatusCode::UNAUTHORIZED => {
                Error::permission("the server refuses the token or the certificate of this client")
            }
            StatusCode::FORBIDDEN => Error::permission(format!(
                "this user may not do that with leases in the namespace {namespace:?}: it needs the verbs get, list, watch, create, patch and delete"
            )),
            _ if http::is_throttled(status) => http::throttled(status),
            _ if status.is_server_error() => {
                Error::unavailable(format!("the server answered with status {status}")).maybe_done()
            }
            _ => Error::unknown_answer(format!("the server answered with status {status}")),
        };
        let why = answer["message"].as_str().unwrap_or("it gives no reason");
        error.at(self.place()).caused_by(io::Error::other(why.to_owned()))
    }

    /// The error for a namespace that does not exist.
    pub(super) fn no_namespace(&self) -> Error {
        Error::config(format!("there is no namespace {:?} in this cluster", self.namespace))
    }
}
