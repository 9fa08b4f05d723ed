//! The member of one product, and the measurement of a row on it.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{TryStreamExt, stream};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::data::Data;
use super::row::{Cost, Row, State};
use super::session::{Loaded, Session};
use super::tools::terminate;
use crate::bulk_client::BulkClient;
use crate::data_set::{ALL, DataSet};
use crate::flags::Flags;
use crate::proc;
use crate::reserved_port::ReservedPort;
use crate::server::{Product, Server, Setup};

/// How often a starting proxy is polled.
const POLL: Duration = Duration::from_millis(10);

/// A member with its data.
#[derive(Debug)]
pub(super) struct Subject<'a> {
    flags: &'a Flags,
    server: Server,
    set: &'a DataSet,
    loaded: Loaded,
}

impl<'a> Subject<'a> {
    /// Starts a member, and loads the data.
    pub(super) async fn start(
        flags: &'a Flags,
        product: &Product,
        data: Data,
        set: &'a DataSet,
    ) -> Result<Self> {
        // Tools run in another directory, and get the path of the data.
        let directory = std::path::absolute(&flags.data)?;
        let server = Server::start(product, 1, &directory, data.flags(), Setup::Plain).await?;
        let loaded = data.load(&Session::new(&server, set, Loaded::default())?).await?;
        server.settle().await?;
        Ok(Self { flags, server, set, loaded })
    }

    /// Runs a row, and returns its cost in the unit of the row.
    #[expect(clippy::cast_precision_loss, reason = "sizes are not counted to the byte")]
    pub(super) async fn measure(&mut self, row: &Row) -> Result<f64> {
        if row.state == State::Cold {
            self.server.stop("TERM").await?;
        }
        let was_stopped = self.server.pid().is_none();
        self.server.start_again().await?;
        let mut session = Session::new(&self.server, self.set, self.loaded.clone())?;
        let port = ReservedPort::new()?;
        let proxy = match row.cost {
            Cost::Proxy(command) => Some(self.start_proxy(command, &port, &mut session).await?),
            _ => None,
        };
        let calls = row.calls(self.flags);
        if let Some(preparation) = &row.preparation {
            preparation(&session, calls).await.context("prepare")?;
        }
        for number in 0..row.warm_up {
            (row.call)(&session, number).await.context("warm up")?;
        }
        if matches!(row.state, State::Stopped | State::Lost) {
            self.server.stop("TERM").await?;
        } else if was_stopped || row.preparation.is_some() || row.warm_up > 0 {
            self.server.settle().await?;
        }
        if row.state == State::Lost {
            fs::remove_dir_all(&session.data_dir)?;
        }

        let before = self.cpu(row.cost, proxy.as_ref())?;
        let numbers = stream::iter((0..calls).map(Ok));
        numbers.try_for_each_concurrent(row.in_flight, |number| (row.call)(&session, number)).await?;
        if row.cost == Cost::ToolAndStart {
            self.server.start_again().await?;
        }
        if matches!(row.cost, Cost::Member | Cost::ToolAndStart | Cost::Memory) {
            self.server.settle().await?;
        }
        let cpu = self.cpu(row.cost, proxy.as_ref())?.saturating_sub(before);

        if row.cost == Cost::ToolAndStart {
            let keys = BulkClient::connect(session.address).await?.count(ALL).await?;
            ensure!(keys == self.set.keys, "the member has started with {keys} keys");
        }
        let received = session.received.get();
        drop(session);
        if let Some(proxy) = proxy {
            terminate(proxy).await?;
        }
        Ok(match row.cost {
            Cost::Memory => proc::anonymous(self.server.pid().context("the member does not run")?)? as f64,
            Cost::Received => received as f64,
            _ => cpu.as_secs_f64(),
        })
    }

    /// Ends the member.
    pub(super) async fn finish(mut self) -> Result<()> {
        if self.flags.shut_down { self.server.stop("TERM").await } else { Ok(()) }
    }

    /// The CPU time so far of the processes that a row measures.
    fn cpu(&self, cost: Cost, proxy: Option<&Child>) -> Result<Duration> {
        match cost {
            Cost::Proxy(_) => proc::cpu_clock(proxy.and_then(Child::id).context("the proxy has ended")?),
            Cost::Tool => proc::children_cpu(),
            Cost::ToolAndStart => Ok(proc::children_cpu()? + self.server.usage()?.cpu),
            Cost::Member | Cost::Memory | Cost::Received => Ok(self.server.usage()?.cpu),
        }
    }

    /// Starts a proxy of the member, and directs the session to it.
    async fn start_proxy(
        &self,
        command: &str,
        port: &ReservedPort,
        session: &mut Session<'_>,
    ) -> Result<Child> {
        let log = File::create(session.directory.join(format!("{command}.log")))?;
        let mut proxy = Command::new(std::path::absolute(self.server.program())?)
            .args([command, "start"])
            .args([format!("--endpoints={}", session.address), format!("--listen-addr={}", port.address)])
            .env_clear()
            .current_dir(&session.directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        session.address = port.address;
        while async { BulkClient::connect(port.address).await?.count(ALL).await }.await.is_err() {
            ensure!(proxy.try_wait()?.is_none(), "the proxy has exited during startup");
            sleep(POLL).await;
        }
        Ok(proxy)
    }
}
