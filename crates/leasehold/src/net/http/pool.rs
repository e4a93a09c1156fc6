//! The HTTP connections of one client.

use super::HttpRoute;
use crate::error::Error;
use crate::net::dial;
#[cfg(feature = "_simulation")]
use crate::runtime::hooks::{NetworkRequest, SimulatedPool};
#[cfg(feature = "objects")]
use object_store::client::{HttpRequest, HttpResponse, HttpService};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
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
    Real(Client),
    #[cfg(feature = "_simulation")]
    Simulated(SimulatedPool),
}

impl HttpPool {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// Config, if the certificates cannot be used.
    pub(crate) fn new(route: &HttpRoute) -> Result<HttpPool, Error> {
        #[cfg(feature = "_simulation")]
        if let Some(pool) = SimulatedPool::new() {
            return Ok(HttpPool::Simulated(pool));
        }

        let unusable =
            |error| Error::config("the settings for HTTP cannot be used").caused_by(error);
        let builder = Client::builder();
        let builder = match (&route.proxy, &route.host) {
            (Some(proxy), _) => builder.proxy(Proxy::all(proxy.clone()).map_err(unusable)?),
            (None, Some(host)) => builder.no_proxy().dns_resolver(FixedHost(host.clone())),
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
        client.map(HttpPool::Real).map_err(unusable)
    }

    /// Sends a request of the crate `object_store`.
    #[cfg(feature = "objects")]
    pub(crate) async fn call(&self, request: HttpRequest) -> Result<HttpResponse, TransportError> {
        match self {
            HttpPool::Real(client) => Ok(client.call(request).await?),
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
            HttpPool::Real(client) => Ok(client.execute(request).await?),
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

/// Resolves every name to the addresses of one host.
struct FixedHost(String);

impl Resolve for FixedHost {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move { Ok(Box::new(dial::resolve(&host, 0).await?.into_iter()) as Addrs) })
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
