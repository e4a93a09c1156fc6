//! A minimal gRPC client for etcd's native lock service.

use super::Locker;
use crate::Error;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, Message)]
struct LeaseRequest {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockResponse {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct UnlockRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct UnlockResponse {}

/// One task's lock, with one lease for all its holds.
pub struct EtcdLock {
    channel: Channel,
    name: String,
    /// The key of the current hold.
    key: Vec<u8>,
    lease: i64,
}

impl EtcdLock {
    pub async fn connect(url: &str, name: &str) -> Result<EtcdLock, Error> {
        let channel = Endpoint::from_shared(url.replace("etcd://", "http://"))?
            .tcp_nodelay(true)
            .connect()
            .await?;
        let mut lock = EtcdLock {
            channel,
            name: name.to_owned(),
            key: Vec::new(),
            lease: 0,
        };
        let lease: LeaseResponse = lock
            .call(
                "/etcdserverpb.Lease/LeaseGrant",
                LeaseRequest { seconds: 600 },
            )
            .await?;
        lock.lease = lease.id;
        Ok(lock)
    }

    async fn call<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Q,
    ) -> Result<R, Error> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await?;
        let reply = grpc
            .unary(
                tonic::Request::new(request),
                PathAndQuery::from_static(path),
                ProstCodec::default(),
            )
            .await?;
        Ok(reply.into_inner())
    }
}

impl Locker for EtcdLock {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let request = LockRequest {
            name: self.name.clone(),
            lease: self.lease,
        };
        let locked: LockResponse = self.call("/v3lockpb.Lock/Lock", request).await?;
        self.key = locked.key;
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let request = UnlockRequest {
            key: std::mem::take(&mut self.key),
        };
        let _: UnlockResponse = self.call("/v3lockpb.Lock/Unlock", request).await?;
        Ok(())
    }
}
