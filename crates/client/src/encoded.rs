//! Calls whose messages the caller has encoded already.

use api::Verbatim;
use bytes::Bytes;
use tonic::Status;
use tonic::codegen::http::uri::PathAndQuery;

use crate::retry::Repeat;
use crate::{Client, Result};

impl Client {
    /// Makes a unary call with an encoded request, and returns the encoded response. `path` names the method, such
    /// as `/etcdserverpb.KV/Put`. The call is treated as a write: it is repeated only if it had no effect.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    ///
    /// # Panics
    /// `path` is no valid path of a URL.
    pub async fn call_encoded(&self, path: &'static str, request: Bytes) -> Result<Bytes> {
        let request = self.namespace.request(path, request)?;
        let call = self.core.unary(Repeat::Unsafe, request, |stub, request| async move {
            let mut client = stub.any();
            client.ready().await.map_err(|error| Status::from_error(error.into()))?;
            client.unary(request, PathAndQuery::from_static(path), Verbatim).await
        });
        Ok(self.namespace.response(path, call.await?)?)
    }
}
