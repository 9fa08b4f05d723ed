//! Quotas by prefix, which etcd does not have.

use api::etcdrs::v1::{
    Limits, ListLimitsResponse, ListQuotasRequest, ListQuotasResponse, Quota, RemoveQuotaRequest,
    RemoveQuotaResponse, SetLimitsRequest, SetQuotaRequest, SetQuotaResponse,
};
use bytes::Bytes;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Client {
    /// Limits the size and the number of the keys with a prefix; 0 means no limit. It replaces the previous
    /// limits of that prefix. Writes that would exceed them fail with the code `ResourceExhausted`.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). etcd responds to all calls about quotas with `Unimplemented`.
    pub async fn set_quota(&self, quota: Quota) -> Result<SetQuotaResponse> {
        unary!(self, Repeat::Unsafe, store.set_quota(SetQuotaRequest { quota: Some(quota) })).await
    }

    /// Removes the limits of a prefix.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `NotFound` if the prefix has none.
    pub async fn remove_quota(&self, prefix: impl Into<Bytes>) -> Result<RemoveQuotaResponse> {
        unary!(self, Repeat::Unsafe, store.remove_quota(RemoveQuotaRequest { prefix: prefix.into() })).await
    }

    /// Lists the quotas of the prefixes that the user may read, with what is used of them.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn quotas(&self) -> Result<ListQuotasResponse> {
        let call = self.unary(Repeat::Harmless, ListQuotasRequest {}, |stub, request| async move {
            stub.store().list_quotas(marked(request, api::CURRENT_QUOTAS)).await
        });
        call.await
    }

    /// As [`set_quota`](Self::set_quota), with a limit for the history of the prefix.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn set_limits(&self, limits: Limits) -> Result<SetQuotaResponse> {
        unary!(self, Repeat::Unsafe, store.set_limits(SetLimitsRequest { limits: Some(limits) })).await
    }

    /// As [`quotas`](Self::quotas), with the limits for the history.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn limits(&self) -> Result<ListLimitsResponse> {
        let call = self.unary(Repeat::Harmless, ListQuotasRequest {}, |stub, request| async move {
            stub.store().list_limits(marked(request, api::CURRENT_QUOTAS)).await
        });
        call.await
    }

    /// As [`limits`](Self::limits), for a program that copies a cluster. A fenced cluster responds, too, with old data.
    ///
    /// # Errors
    /// As [`limits`](Self::limits).
    pub async fn stored_limits(&self) -> Result<ListLimitsResponse> {
        let call = self.unary(Repeat::Harmless, ListQuotasRequest {}, |stub, request| async move {
            stub.store().list_limits(marked(request, api::STANDBY)).await
        });
        call.await
    }
}

fn marked(mut request: Request<ListQuotasRequest>, name: &'static str) -> Request<ListQuotasRequest> {
    request.metadata_mut().insert(name, MetadataValue::from_static("true"));
    request
}
