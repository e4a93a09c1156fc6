//! Sends the requests for credentials: to STS, an OAuth endpoint or the host's metadata service.

use super::transport::xml_text;
use crate::error::{Error, ErrorCause};
use crate::net::http::{self, Http};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::StatusCode;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use std::pin::Pin;
use std::sync::Arc;

/// Sends requests to the service that issues credentials. It shares the store's connection pool,
/// but its responses do not update what the client knows of the store's clock and rate limit.
#[derive(Clone, Debug)]
pub(super) struct IssuerClient {
    pub(super) http: Arc<Http>,
    /// Replaces the `Authorization` header; an empty value removes it.
    pub(super) authorization: Option<HeaderValue>,
    /// True if the host's metadata service must not be contacted.
    pub(super) skip_metadata: bool,
}

impl HttpConnector for IssuerClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for IssuerClient {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        let wrap = |error| HttpError::new(HttpErrorKind::Unknown, error);
        Box::pin(async move { self.send(request).await.map_err(wrap) })
    }
}

impl IssuerClient {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, Error> {
        let host = request
            .uri()
            .authority()
            .map(ToString::to_string)
            .unwrap_or_default();
        let paths = ["/latest/", "/computeMetadata/", "/metadata/identity/"];
        let is_metadata = paths.iter().any(|path| request.uri().path().contains(path));
        if is_metadata && self.skip_metadata {
            return Err(no_credentials(false));
        }

        match &self.authorization {
            Some(token) if token.is_empty() => request.headers_mut().remove(AUTHORIZATION),
            Some(token) => request.headers_mut().insert(AUTHORIZATION, token.clone()),
            None => None,
        };

        let response = match self.http.pool().call(request).await {
            Ok(response) => response,
            Err(_) if is_metadata => return Err(no_credentials(self.http.has_responded())),
            Err(error) => return Err(self.request_error(&host, &*error)),
        };

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let body = response.into_body().bytes().await.unwrap_or_default();
        let body = String::from_utf8_lossy(&body);
        if is_metadata && !is_transient(status, &body) {
            return Err(no_credentials(self.http.has_responded()));
        }
        Err(status_error(&host, status, &body).with_cause(ErrorCause::Credentials))
    }

    fn request_error(&self, host: &str, failure: &(dyn std::error::Error + 'static)) -> Error {
        let quoted = self.http.request_error(host, failure);
        let error = Error::new(
            quoted.kind(),
            format!("no credentials from {host}: {quoted:?}"),
        )
        .with_cause(ErrorCause::Credentials)
        .with_causes_of([&quoted]);

        if http::is_pending_lookup(failure) {
            return error.with_cause(ErrorCause::SlowLookup);
        }
        error
    }
}

/// The error for a host that provides no credentials. It is transient if the host did before, which
/// callers infer from the store having responded to this client.
fn no_credentials(had_credentials: bool) -> Error {
    if had_credentials {
        return Error::unavailable("this host does not renew the credentials for the store")
            .with_cause(ErrorCause::Credentials);
    }
    Error::permission(
        "there are no credentials for this store: log in with the cloud's own program, or set the variables that it reads, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ).with_cause(ErrorCause::Credentials)
}

/// True if a retry may succeed. STS sends the listed codes with status 400.
fn is_transient(status: StatusCode, body: &str) -> bool {
    let codes = [
        "Throttl",
        "RequestLimitExceeded",
        "IDPCommunicationError",
        "temporarily_unavailable",
    ];
    http::is_throttled(status)
        || status.is_server_error()
        || [StatusCode::REQUEST_TIMEOUT, StatusCode::GONE].contains(&status)
        || codes.iter().any(|code| body.contains(code))
}

fn status_error(host: &str, status: StatusCode, body: &str) -> Error {
    let json: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    let code = xml_text(body, "Code")
        .or(json["error"].as_str())
        .or(json["code"].as_str());
    let text = ["error_description", "message"]
        .iter()
        .find_map(|name| json[name].as_str());
    let text = xml_text(body, "Message")
        .or(text)
        .and_then(|text| text.lines().next());

    let details: Vec<&str> = [code.or(Some(status.as_str())), text]
        .into_iter()
        .flatten()
        .collect();
    let message = format!("no credentials from {host} ({})", details.join(": "));

    if is_transient(status, body) {
        return Error::unavailable(message);
    }
    Error::permission(format!(
        "{message}: check the role, its trust policy and the token, or log in again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn failure_is_transient_if_host_gave_credentials_before() {
        assert_eq!(no_credentials(false).kind(), ErrorKind::Permission);
        assert_eq!(no_credentials(true).kind(), ErrorKind::Unavailable);
    }

    #[test]
    fn error_quotes_oauth_error_response() {
        let body = r#"{"error":"invalid_client","error_description":"Wrong secret.\r\nTrace"}"#;
        let error = status_error("login", StatusCode::UNAUTHORIZED, body);
        assert_eq!(error.kind(), ErrorKind::Permission);
        assert!(
            error
                .to_string()
                .contains("login (invalid_client: Wrong secret.)"),
            "{error}"
        );
    }
}
