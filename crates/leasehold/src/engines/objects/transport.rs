//! Sends the requests of `object_store` and converts error responses.

use super::credentials::RenewalFailure;
use crate::error::{Error, ErrorCause};
use crate::net::dial;
use crate::net::http::{self, Http};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::{Method, StatusCode};
use std::error::Error as StdError;
use std::io;
use std::iter::successors;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Sends requests over the connections of one client.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    pub(super) http: Arc<Http>,
    /// The error of the last attempt to renew the credentials, if that failed.
    pub(super) renewal: RenewalFailure,
    /// True if the credentials come from environment variables, and so cannot be renewed.
    pub(super) has_fixed_credentials: bool,
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let result = self.send_with_retry(request).await;
            // `to_error` unwraps this error again.
            result.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
        })
    }
}

/// Google Cloud Storage and Cloudflare R2 allow one write to an object in this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(1050);

impl Transport {
    pub(super) fn new(http: Arc<Http>) -> Transport {
        Transport {
            http,
            renewal: RenewalFailure::default(),
            has_fixed_credentials: false,
        }
    }

    /// Sends a request. A write that is rejected with 429 was not executed, and is retried once:
    /// otherwise the release of a lock that was held for less than a second would always fail.
    async fn send_with_retry(&self, request: HttpRequest) -> Result<HttpResponse, Error> {
        let retry = (request.method() == Method::PUT).then(|| request.clone());
        match (self.send(request).await, retry) {
            (Err(error), Some(request)) if http::is_rate_limit(&error) => {
                self.http.record_write_limit();
                self.http.runtime().sleep(WRITE_INTERVAL).await;
                self.send(request).await
            }
            (result, _) => result,
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Error> {
        let host = request
            .uri()
            .authority()
            .map(ToString::to_string)
            .unwrap_or_default();
        let path = request.uri().path().to_owned();
        let has_body = request.method() != Method::GET;

        // The request is already signed. Note now whether the renewal of its credentials had
        // failed, since a renewal that succeeds in the meantime would clear that error.
        let renewal_failure = self.renewal.get();
        let response = self.http.client()?.call(request).await;
        let response = response.map_err(|error| self.http.request_error(&host, &*error))?;

        let status = response.status();
        self.http.on_response(status, response.headers());
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response);
        }

        let (parts, body) = response.into_parts();
        let body = body
            .bytes()
            .await
            .map_err(|error| self.http.request_error(&host, &error))?;

        // A server that rejects a request without reading its body may close the connection a
        // moment later. Replace the connections, so that the next request does not fail on that
        // one.
        if has_body {
            self.http.reconnect();
        }

        // If their renewal has failed, that error explains why the credentials were rejected.
        let text = String::from_utf8_lossy(&body);
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        if let Some(failure) = renewal_failure
            && (is_denied || has_expired(&text))
        {
            return Err(failure);
        }
        if self.has_fixed_credentials && has_expired(&text) {
            let message =
                "says that the credentials in the environment have expired: export new ones";
            return Err(Error::permission(format!("{host} {message}")));
        }

        if is_archived(&text) {
            return Err(Error::config(format!(
                "the object {path} on {host} is archived, and cannot be read: limit the lifecycle rules to other folders than leasehold, and restore the object"
            )));
        }

        match status_error(status, &text) {
            Some(error) => Err(error.with_server(&host)),
            None => Ok(HttpResponse::from_parts(parts, body.into())),
        }
    }
}

/// The codes that begin with `Blob` are Azure's, and the last is S3's.
fn is_archived(body: &str) -> bool {
    let code = xml_text(body, "Code");
    matches!(
        code,
        Some("BlobArchived" | "BlobBeingRehydrated" | "InvalidObjectState")
    )
}

fn has_expired(body: &str) -> bool {
    let codes = [
        "ExpiredToken",
        "token has expired",
        "Signature not valid in the specified time",
    ];
    codes.iter().any(|code| body.contains(code))
}

/// Converts an error response. Returns `None` for a missing object or a failed condition.
fn status_error(status: StatusCode, body: &str) -> Option<Error> {
    let mentions = |codes: &[&str]| codes.iter().any(|code| body.contains(code));
    Some(
        if mentions(&[
            "NoSuchBucket",
            "ContainerNotFound",
            "The specified bucket does not exist",
        ]) {
            Error::config("the server has no bucket of this name")
        } else if mentions(&["RequestTimeTooSkewed", "Request is not yet valid"]) {
            Error::config("the server rejects all requests: the clock of this host is wrong")
        } else if has_expired(body) {
            Error::unavailable("the server says that the credentials have expired: renew them")
                .with_cause(ErrorCause::Credentials)
        } else if mentions(&[
            "AuthorizationHeaderMalformed",
            "PermanentRedirect",
            "IllegalLocationConstraint",
        ]) || status.is_redirection()
        {
            Error::config("the server has this bucket in another region: add ?region=")
        } else if mentions(&["InvalidAccessKeyId", "SignatureDoesNotMatch"]) {
            Error::permission("the server refuses this key or its secret")
        } else if status == StatusCode::NOT_IMPLEMENTED {
            no_conditional_writes()
        } else if http::is_throttled(status) || mentions(&["SlowDown"]) {
            http::throttled_error(status)
        } else {
            let error = match status {
                StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => {
                    return None;
                }
                StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => Error::permission(
                    "the server refuses this user, who needs permission to read, write and list objects there",
                ),
                _ => http::unexpected_status(status),
            };

            match xml_text(body, "Message") {
                Some(reason) => error.caused_by(io::Error::other(reason)),
                None => error,
            }
        },
    )
}

pub(super) fn xml_text<'a>(body: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = body.split_once(&format!("<{element}>"))?;
    let (text, _) = rest.split_once(&format!("</{element}>"))?;
    Some(text.trim()).filter(|text| !text.is_empty())
}

pub(super) fn no_conditional_writes() -> Error {
    Error::unsupported(
        "the server replaces an object even if another client has changed it, so two processes could hold one lock: use a store with conditional writes",
    )
}

pub(super) fn to_error(error: object_store::Error) -> Error {
    let mut causes = successors(Some(&error as &(dyn StdError + 'static)), |&cause| {
        cause.source()
    });
    if let Some(inner) = causes.find_map(|cause| cause.downcast_ref::<Error>()) {
        return inner.clone();
    }

    let cause = dial::root_cause(&error);
    Error::unavailable("the server sent an invalid response")
        .caused_by(cause)
        .with_unknown_outcome()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn error_response_maps_to_kind_and_remedy() {
        let cases = [
            (
                404,
                "<Code>NoSuchBucket</Code>",
                ErrorKind::Config,
                "no bucket",
            ),
            (
                403,
                "<Code>RequestTimeTooSkewed</Code>",
                ErrorKind::Config,
                "clock of this host",
            ),
            (
                400,
                "<Code>ExpiredToken</Code>",
                ErrorKind::Unavailable,
                "renew them",
            ),
            (301, "", ErrorKind::Config, "?region="),
            (
                403,
                "<Code>SignatureDoesNotMatch</Code>",
                ErrorKind::Permission,
                "secret",
            ),
            (
                403,
                "<Code>AccessDenied</Code>",
                ErrorKind::Permission,
                "permission",
            ),
            (501, "", ErrorKind::Unsupported, "conditional"),
            (
                503,
                "<Code>SlowDown</Code>",
                ErrorKind::Unavailable,
                "too many",
            ),
            (500, "", ErrorKind::Unavailable, "500"),
        ];

        for (status, body, kind, expected) in cases {
            let error = status_error(StatusCode::from_u16(status).unwrap(), body).unwrap();
            assert!(
                error.kind() == kind && error.to_string().contains(expected),
                "{status}: {error}"
            );
        }

        let error = status_error(StatusCode::BAD_REQUEST, "<Message>No header.</Message>").unwrap();
        assert_eq!(error.source().unwrap().to_string(), "No header.");

        for status in [404, 409, 412] {
            assert_eq!(
                status_error(StatusCode::from_u16(status).unwrap(), "<Code>x</Code>"),
                None
            );
        }
    }
}
