//! The earlier names of renamed methods.

use crate::runtime::Runtime;
use crate::{
    ClaimId, Client, ClientBuilder, DetachedHold, Error, Guard, Instant, Notice, ResourceName,
    StoreSnapshot, blocking,
};
use std::time::Duration;

impl Client {
    #[doc(hidden)]
    #[deprecated = "renamed to detached_hold"]
    pub fn claimed(&self, name: impl AsRef<str>, claim: ClaimId) -> Result<DetachedHold, Error> {
        self.detached_hold(name, claim)
    }

    /// # Cancel safety
    /// Same as [`Self::snapshot`].
    #[doc(hidden)]
    #[deprecated = "renamed to snapshot"]
    pub async fn survey(&self) -> Result<StoreSnapshot, Error> {
        self.snapshot().await
    }

    /// # Cancel safety
    /// Same as [`Self::publish_notice`].
    #[doc(hidden)]
    #[deprecated = "renamed to publish_notice"]
    pub async fn post(&self, notice: Notice) -> Result<Option<Guard>, Error> {
        self.publish_notice(notice).await
    }
}

impl blocking::Client {
    #[doc(hidden)]
    #[deprecated = "renamed to from_builder"]
    pub fn connect_by(builder: ClientBuilder, url: &str) -> Result<Self, Error> {
        Self::from_builder(builder, url)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to detached_hold"]
    pub fn claimed(
        &self,
        name: impl AsRef<str>,
        claim: ClaimId,
    ) -> Result<blocking::DetachedHold, Error> {
        self.detached_hold(name, claim)
    }
}

impl Error {
    #[doc(hidden)]
    #[deprecated = "renamed to with_engine"]
    pub fn on(self, engine: &'static str) -> Error {
        self.with_engine(engine)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to with_resource"]
    pub fn about(self, resource: &ResourceName) -> Error {
        self.with_resource(resource)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to with_unknown_outcome"]
    pub fn maybe_done(self) -> Error {
        self.with_unknown_outcome()
    }
}

impl Runtime {
    #[doc(hidden)]
    #[deprecated = "renamed to unique_id"]
    pub fn unique() -> u64 {
        Runtime::unique_id()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to spawn_on_current"]
    pub fn spawn_beside<F: Future<Output = ()> + Send + 'static>(future: F) {
        Runtime::spawn_on_current(future);
    }

    /// # Cancel safety
    /// Same as [`Self::timeout_at`].
    #[doc(hidden)]
    #[deprecated = "renamed to timeout_at"]
    pub async fn until<F: Future>(&self, deadline: Instant, future: F) -> Option<F::Output> {
        self.timeout_at(deadline, future).await
    }

    /// # Cancel safety
    /// Same as [`Self::timeout`].
    #[doc(hidden)]
    #[deprecated = "renamed to timeout"]
    pub async fn within<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
        Runtime::timeout(duration, future).await
    }
}
