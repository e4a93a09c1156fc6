//! The HTTP connections of one client.

use super::HttpRoute;
use super::resolver::{Resolver, retry_during_lookup};
use crate::error::Error;
#[cfg(target_os = "linux")]
use crate::net::dial;
use crate::runtime::Runtime;
#[cfg(feature = "_simulation")]
use crate::runtime::hooks::{NetworkRequest, SimulatedPool};
#[cfg(feature = "objects")]
use object_store::client::{HttpRequest, HttpResponse, HttpService};
use reqwest::redirect::Policy;
use reqwest::{Client, Proxy};
use std::error::Error as StdError;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Short, because the service closes idle connections too, and a request must not race with that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type TransportError = Box<dyn StdError + Send + Sync>;

/// A connection pool. Clones share it.
#[derive(Clone)]
pub(crate) enum HttpPool {
    Real(Client, Resolver),
    #[cfg(feature = "_simulation")]
    Simulated(SimulatedPool),
}

impl HttpPool {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// Config, if the certificates cannot be used.
    pub(crate) fn new(route: &HttpRoute, runtime: &Runtime) -> Result<HttpPool, Error> {
        #[cfg(feature = "_simulation")]
        if let Some(pool) = SimulatedPool::new() {
            return Ok(HttpPool::Simulated(pool));
        }

        let unusable =
            |error| Error::config("the settings for HTTP cannot be used").caused_by(error);
        // With a proxy, the only name to resolve is the proxy's own.
        let fixed_host = if route.proxy.is_some() {
            None
        } else {
            route.host.clone()
        };
        let resolver = Resolver::new(fixed_host, runtime.lookups().clone());
        let builder = Client::builder().dns_resolver(resolver.clone());
        let builder = match (&route.proxy, &route.host) {
            (Some(proxy), _) => builder.proxy(Proxy::all(proxy.clone()).map_err(unusable)?),
            (None, Some(_)) => builder.no_proxy(),
            // A proxy cannot reach this host's loopback address, and `kubectl` bypasses it too.
            (None, None) if route.is_local => builder.no_proxy(),
            (None, None) => builder,
        };

        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(dial::RETRANSMISSION_TIMEOUT);
        let client = builder
            // With HTTP/1, a request that times out closes its connection, so a dead one is not
            // reused.
            .http1_only()
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .user_agent(concat!("leasehold/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured((*route.tls).clone())
            .build();
        Ok(HttpPool::Real(client.map_err(unusable)?, resolver))
    }

    /// True if a request has had to wait for a slow lookup.
    pub(super) fn had_slow_lookup(&self) -> bool {
        matches!(self, HttpPool::Real(_, resolver) if resolver.was_slow())
    }

    /// Sends a request of the crate `object_store`.
    #[cfg(feature = "objects")]
    pub(crate) async fn call(&self, request: HttpRequest) -> Result<HttpResponse, TransportError> {
        match self {
            HttpPool::Real(client, _) => retry_during_lookup(|| client.call(request.clone())).await,
            #[cfg(feature = "_simulation")]
            HttpPool::Simulated(pool) => {
                let (head, body) = request.into_parts();
                let body = http_body_util::BodyExt::collect(body).await?.to_bytes();
                let request =
                    to_simulated(&head.method, head.uri.to_string(), &head.headers, &body);
                let response = pool.send(request).await?;
                Ok(response_head(response.status, response.headers).body(response.body.into())?)
            }
        }
    }

    /// Sends a request.
    #[cfg(feature = "kubernetes")]
    pub(crate) async fn execute(
        &self,
        request: reqwest::Request,
    ) -> Result<reqwest::Response, TransportError> {
        match self {
            HttpPool::Real(client, _) => {
                let copy = || request.try_clone().expect("no request has a streamed body");
                retry_during_lookup(|| client.execute(copy())).await
            }
            #[cfg(feature = "_simulation")]
            HttpPool::Simulated(pool) => {
                let body = request
                    .body()
                    .and_then(reqwest::Body::as_bytes)
                    .unwrap_or_default();
                let url = request.url().to_string();
                let response =
                    pool.send(to_simulated(request.method(), url, request.headers(), body));
                let response = response.await?;

                let body = response
                    .stream
                    .map_or_else(|| response.body.into(), stream_body);
                Ok(response_head(response.status, response.headers)
                    .body(body)?
                    .into())
            }
        }
    }
}

#[cfg(feature = "_simulation")]
fn to_simulated(
    method: &http::Method,
    target: String,
    headers: &http::HeaderMap,
    body: &[u8],
) -> NetworkRequest {
    let text = |value: &http::HeaderValue| value.to_str().unwrap_or_default().to_owned();
    let headers = headers
        .iter()
        .map(|(name, value)| (name.to_string(), text(value)))
        .collect();
    NetworkRequest {
        method: method.to_string(),
        target,
        headers,
        body: body.to_vec(),
    }
}

#[cfg(feature = "_simulation")]
fn response_head(status: u16, headers: Vec<(&'static str, String)>) -> http::response::Builder {
    let head = http::Response::builder().status(status);
    headers
        .into_iter()
        .fold(head, |head, (name, value)| head.header(name, value))
}

#[cfg(feature = "_simulation")]
fn stream_body(mut chunks: tokio::sync::mpsc::UnboundedReceiver<Vec<u8>>) -> reqwest::Body {
    let frame = |chunk: Vec<u8>| {
        Ok::<_, TransportError>(http_body::Frame::data(tonic::codegen::Bytes::from(chunk)))
    };
    let frames = futures_util::stream::poll_fn(move |context| {
        chunks.poll_recv(context).map(|chunk| chunk.map(frame))
    });
    reqwest::Body::wrap(http_body_util::StreamBody::new(frames))
}
