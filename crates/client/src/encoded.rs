//! Calls whose messages the caller has encoded already.

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;

use crate::retry::Repeat;
use crate::{Client, Result};

impl Client {
    /// Makes a unary call with an encoded request, and returns the encoded response. `path` is that of the method, such
    /// as `/etcdserverpb.KV/Put`. The call is treated as a write: it is repeated only if it had no effect.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    ///
    /// # Panics
    /// `path` is no valid path of a URL.
    pub async fn call_encoded(&self, path: &'static str, request: Bytes) -> Result<Bytes> {
        let call = self.core.unary(Repeat::Unsafe, request, |stub, request| async move {
            let mut client = stub.any();
            client.ready().await.map_err(|error| Status::from_error(error.into()))?;
            client.unary(request, PathAndQuery::from_static(path), Unchanged).await
        });
        call.await
    }
}

/// Passes messages on as they are.
struct Unchanged;

impl Codec for Unchanged {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
