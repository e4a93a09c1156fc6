//! One connection to an etcd server.

use super::dialer::Health;
use super::messages::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, WatchRequest, WatchResponse,
};
use crate::engines::record::support::servers::Login;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::net::dial;
use futures_util::{StreamExt, stream};
use prost::Message;
use std::io;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

type AuthToken = Option<MetadataValue<Ascii>>;

/// A connection to one server.
pub(super) struct Session {
    channel: EtcdChannel,
    login: Login,
    token: Mutex<AuthToken>,
    health: Arc<Health>,
}

pub(super) enum EtcdChannel {
    Grpc(Channel),
    #[cfg(feature = "_simulation")]
    Simulated(crate::runtime::hooks::SimulatedPool),
}

impl Session {
    /// Logs in, if the URL has a user.
    pub(super) async fn new(
        channel: EtcdChannel,
        login: Login,
        health: Arc<Health>,
    ) -> Result<Session, Status> {
        let session = Session {
            channel,
            login,
            token: Mutex::default(),
            health,
        };
        *session.token.lock().await = session.log_in().await?;
        Ok(session)
    }

    /// Returns the token whose cancellation closes the session.
    pub(super) fn close_token(&self) -> CancellationToken {
        self.health.closed.clone()
    }

    async fn log_in(&self) -> Result<AuthToken, Status> {
        let Some((name, password)) = self.login.current().await else {
            return Ok(None);
        };

        let request = Request::new(AuthenticateRequest { name, password });
        match self
            .send::<_, AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", request)
            .await
        {
            Ok(reply) => Ok(reply.token.parse().ok()),
            // Authentication is disabled, so no token is needed.
            Err(status) if status.message().contains("authentication is not enabled") => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Logs in after the token has expired. A new password invalidates the token at once, perhaps
    /// before the credentials provider has that password. If the provider therefore counts a
    /// rejection as transient, this returns a status that `to_error` maps to `Unavailable`.
    async fn log_in_again(&self) -> Result<AuthToken, Status> {
        let token = self.log_in().await;
        let classified = self.login.source.on_login(token.clone().map_err(to_error));

        token.map_err(|status| {
            let is_rejected = to_error(status.clone()).kind() == ErrorKind::Permission;
            let is_transient =
                classified.is_err_and(|error| error.kind() == ErrorKind::Unavailable);
            if is_rejected && is_transient {
                Status::failed_precondition(status.message())
            } else {
                status
            }
        })
    }

    /// Sends a request and waits for its reply. If the token has expired, nothing was executed:
    /// logs in again and repeats the request.
    pub(super) async fn call<Q, R>(&self, method: &'static str, request: Q) -> Result<R, Status>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let token = self.token.lock().await.clone();
        match self.send(method, with_token(request.clone(), &token)).await {
            Err(status) if self.login.is_set() && is_token_expired(&status) => {}
            reply => return reply,
        }

        let token = self.replace_token(&token).await?;
        self.send(method, with_token(request, &token)).await
    }

    /// Of several requests that fail with the same token, only the first logs in again.
    async fn replace_token(&self, rejected: &AuthToken) -> Result<AuthToken, Status> {
        let mut current = self.token.lock().await;
        if *current == *rejected {
            *current = self.log_in_again().await?;
        }
        Ok(current.clone())
    }

    async fn send<Q, R>(&self, method: &'static str, request: Request<Q>) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        #[cfg(feature = "_simulation")]
        if let EtcdChannel::Simulated(pool) = self.channel {
            let response = pool.call(method, request.get_ref().encode_to_vec());
            let response = self.health.closed.run_until_cancelled(response).await;
            let response = response.unwrap_or_else(|| Err(io::ErrorKind::ConnectionReset.into()));
            let response = response.map_err(|error| Status::unavailable(error.to_string()))?;

            return match response.status {
                200 => {
                    R::decode(&*response.body).map_err(|error| Status::internal(error.to_string()))
                }
                404 => Err(Status::not_found(String::from_utf8_lossy(&response.body))),
                429 => Err(Status::resource_exhausted("etcdserver: too many requests")),
                _ => Err(Status::unavailable("etcdserver: request timed out")),
            };
        }

        let mut grpc = self.ready().await?;
        let reply = grpc.unary(
            request,
            PathAndQuery::from_static(method),
            ProstCodec::default(),
        );

        let reply = self.health.closed.run_until_cancelled(reply).await;
        let response = reply.ok_or_else(|| Status::unavailable("the connection was lost"))??;
        self.health.on_response();
        Ok(response.into_inner())
    }

    /// Waits until the channel accepts requests. After an error, nothing was sent.
    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        #[allow(
            clippy::infallible_destructuring_match,
            reason = "simulations have a second arm"
        )]
        let channel = match &self.channel {
            EtcdChannel::Grpc(channel) => channel,
            #[cfg(feature = "_simulation")]
            EtcdChannel::Simulated(_) => return Err(Status::aborted("the server is simulated")),
        };

        let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready()
            .await
            .map_err(|error| Status::aborted(error.to_string()))?;
        Ok(grpc)
    }

    /// Watches a key, and returns its events once the server has confirmed the watch.
    pub(super) async fn watch(&self, key: &str) -> Result<Streaming<WatchResponse>, Status> {
        let token = self.token.lock().await.clone();
        match self.watch_with(key, &token).await {
            // The rejection does not say whether the token is the cause.
            Err(status) if self.login.is_set() && status.code() == Code::PermissionDenied => {}
            watching => return watching,
        }

        let token = self.replace_token(&token).await?;
        self.watch_with(key, &token).await
    }

    async fn watch_with(
        &self,
        key: &str,
        token: &AuthToken,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let create = Some(RangeRequest {
            key: key.into(),
            range_end: Vec::new(),
        });
        // The stream of requests stays open after its only message, for as long as the watch.
        let mut request = with_token(
            stream::iter([WatchRequest { create }]).chain(stream::pending()),
            token,
        );
        // Makes a server without a leader close the stream, so that a watch never stays silent.
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));

        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let mut events = self
            .ready()
            .await?
            .streaming(request, path, ProstCodec::default())
            .await?
            .into_inner();
        self.health.on_response();

        match events.message().await? {
            Some(WatchResponse {
                created: true,
                canceled: false,
                ..
            }) => Ok(events),
            // The server gives no machine-readable reason for rejecting a watch. Without a login,
            // assume that it requires one, and return the status that `to_error` maps to that
            // message.
            _ if !self.login.is_set() => Err(Status::invalid_argument("user name is empty")),
            _ => Err(Status::permission_denied("the watch was rejected")),
        }
    }
}

fn with_token<Q>(request: Q, token: &AuthToken) -> Request<Q> {
    let mut request = Request::new(request);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.clone());
    }
    request
}

/// True if a new token is needed: the old one has expired, permissions have changed, or the server
/// has begun to demand one.
fn is_token_expired(status: &Status) -> bool {
    [
        "invalid auth token",
        "revision of auth store is old",
        "user name is empty",
    ]
    .iter()
    .any(|text| status.message().contains(text))
}

/// Maps a gRPC status to an error. After a status that is not listed, the server may have executed
/// the request. `Aborted` is what `Session::ready` returns before anything is sent.
pub(super) fn to_error(status: Status) -> Error {
    let mentions = |text| status.message().contains(text);
    let error = match status.code() {
        Code::PermissionDenied => Error::permission(
            "the user has no permission to read and write the keys that begin with the prefix",
        )
        .with_cause(ErrorCause::NoPermission),
        Code::Unauthenticated => Error::permission("the server refuses this user or password"),
        Code::InvalidArgument if mentions("authentication failed") => {
            Error::permission("the server refuses this user or password")
        }
        Code::InvalidArgument if mentions("user name is empty") => {
            Error::permission("the server asks for a user, and the URL has none")
                .with_cause(ErrorCause::PasswordMissing)
        }
        Code::ResourceExhausted if mentions("space exceeded") => Error::unavailable(
            "the server has no space left: compact and defragment it, then run etcdctl alarm disarm",
        ),
        Code::Aborted => {
            Error::unavailable("the connection was lost").with_cause(ErrorCause::Disconnected)
        }
        Code::ResourceExhausted | Code::FailedPrecondition | Code::NotFound => {
            Error::unavailable("the server rejected the request for now: try again")
        }
        Code::InvalidArgument => Error::unexpected_reply("the server rejected the request"),
        _ => Error::unavailable("the server did not answer")
            .with_cause(ErrorCause::ServerTimeout)
            .with_unknown_outcome(),
    };

    error.caused_by(status_cause(&status))
}

/// Returns the cause of a status, whose own `Display` would show Rust type names.
pub(super) fn status_cause(status: &Status) -> io::Error {
    match std::error::Error::source(status) {
        Some(source) => dial::root_cause(source),
        None => io::Error::other(status.message().to_owned()),
    }
}
