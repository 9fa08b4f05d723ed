//! What the calls of one row know, and their connections.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use api::Method;
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use prost::Message;
use tokio::sync::OnceCell;

use crate::bulk_client::BulkClient;
use crate::data_set::DataSet;
use crate::server::Server;

/// What loading the data has returned.
#[derive(Debug, Clone, Default)]
pub(super) struct Loaded {
    /// The revision at which each key has its first version.
    pub(super) old_revision: i64,
    pub(super) user_token: Option<String>,
    pub(super) root_token: Option<String>,
}

/// The client of one row and one product.
#[derive(Debug)]
pub(super) struct Session<'a> {
    /// The address of the member, or of its proxy.
    pub(super) address: SocketAddr,
    pub(super) set: &'a DataSet,
    pub(super) loaded: Loaded,
    /// The directory with the product's programs.
    pub(super) programs: PathBuf,
    /// The directory in which tools run. It contains the data directory.
    pub(super) directory: PathBuf,
    pub(super) data_dir: PathBuf,
    pub(super) restore_flags: Vec<String>,
    /// The leases that the preparation has granted.
    pub(super) leases: RefCell<Vec<i64>>,
    /// The idle HTTP connections.
    pub(super) idle: RefCell<Vec<SendRequest<Full<Bytes>>>>,
    /// The bytes of the HTTP bodies so far.
    pub(super) received: Cell<u64>,
    client: OnceCell<BulkClient>,
}

impl<'a> Session<'a> {
    pub(super) fn new(server: &Server, set: &'a DataSet, loaded: Loaded) -> Result<Self> {
        let data_dir = std::path::absolute(server.data_dir())?;
        Ok(Self {
            address: server.address(),
            set,
            loaded,
            programs: std::path::absolute(server.program())?.with_file_name(""),
            directory: data_dir.with_file_name(""),
            data_dir,
            restore_flags: server.restore_flags(),
            leases: RefCell::default(),
            idle: RefCell::default(),
            received: Cell::new(0),
            client: OnceCell::new(),
        })
    }

    /// The gRPC connection. With authentication, it calls as root.
    pub(super) async fn client(&self) -> Result<&BulkClient> {
        let connect = async || {
            let mut client = BulkClient::connect(self.address).await?;
            client.token.clone_from(&self.loaded.root_token);
            Ok(client)
        };
        self.client.get_or_try_init(connect).await
    }

    /// Makes a unary call.
    pub(super) async fn call<M: Message + Default>(
        &self,
        method: Method,
        request: impl Message,
    ) -> Result<M> {
        self.client().await?.call(method.path(), &request).await
    }

    /// Makes a unary call, and fails unless its response is as expected.
    pub(super) async fn check<M: Message + Default>(
        &self,
        method: Method,
        request: impl Message,
        is_expected: impl FnOnce(M) -> bool,
    ) -> Result<()> {
        ensure!(is_expected(self.call(method, request).await?), "an unexpected response to {method:?}");
        Ok(())
    }

    /// The key of the data set for a call.
    pub(super) fn key(&self, number: u64) -> Bytes {
        self.set.key(self.set.random(number))
    }

    /// The lease of the preparation for a call.
    pub(super) fn lease(&self, number: u64) -> i64 {
        let leases = self.leases.borrow();
        leases[usize::try_from(number).unwrap_or_default() % leases.len()]
    }
}

/// How often a text occurs in an output.
pub(super) fn occurrences(output: &[u8], text: &str) -> u64 {
    memchr::memmem::find_iter(output, text).count() as u64
}

/// Fails unless a text occurs in an output at least this often.
pub(super) fn contains(output: &[u8], text: &str, times: u64) -> Result<()> {
    let found = occurrences(output, text);
    let start = String::from_utf8_lossy(&output[..output.len().min(200)]);
    ensure!(found >= times, "{text:?} occurs {found} times instead of {times} in {start:?}");
    Ok(())
}
