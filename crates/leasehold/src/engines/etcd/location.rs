//! Describes the cluster and prefix that have a client's locks.

use super::Etcd;
use super::messages::{RangeRequest, RangeResponse};
use super::session::to_error;
use crate::engine::location::describe_server;
use crate::error::Error;

pub(super) async fn describe(store: &Etcd) -> Result<String, Error> {
    // Every response has the cluster's ID, and every user may read the key of a lock.
    let request = RangeRequest {
        key: store.record_key("").into_bytes(),
        range_end: Vec::new(),
    };
    let session = store.link.session().await?;
    let response: RangeResponse = session
        .call("/etcdserverpb.KV/Range", request)
        .await
        .map_err(to_error)?;

    let id = response
        .header
        .map(|header| format!("{:x}", header.cluster_id));
    let server = describe_server(&store.link.endpoint, id.as_deref());
    Ok(format!("etcd at {server}, prefix {:?}", store.prefix))
}
