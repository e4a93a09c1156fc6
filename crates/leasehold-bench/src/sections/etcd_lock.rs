//! A minimal gRPC client for etcd's native lock service.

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

/// A client of the lock service, with one lease for all its locks.
pub struct EtcdLock {
    channel: Channel,
    lease: i64,
}

impl EtcdLock {
    pub async fn connect(port: u16) -> Result<EtcdLock, Error> {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?
            .tcp_nodelay(true)
            .connect()
            .await?;
        let mut lock = EtcdLock { channel, lease: 0 };
        let lease: LeaseResponse = lock
            .call(
                "/etcdserverpb.Lease/LeaseGrant",
                LeaseRequest { seconds: 600 },
            )
            .await?;
        lock.lease = lease.id;
        Ok(lock)
    }

    pub async fn lock_and_release(&self) -> Result<(), Error> {
        let request = LockRequest {
            name: "a".into(),
            lease: self.lease,
        };
        let locked: LockResponse = self.call("/v3lockpb.Lock/Lock", request).await?;
        let _: UnlockResponse = self
            .call("/v3lockpb.Lock/Unlock", UnlockRequest { key: locked.key })
            .await?;
        Ok(())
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
