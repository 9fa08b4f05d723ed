//! A member for tests. It has a runtime of its own, because a test's runtime ends before a dropped member has stopped.

use std::path::{Path, PathBuf};

use config::Config;
use host::JoinedThread;
use tokio::sync::oneshot;

use super::ports::Ports;
use super::running_member::GONE;
use super::start;
use super::{Environment, Server};
use crate::error::{Error, Result};
use crate::transport::security::Security;
use crate::transport::serve::Capacity;

impl Server {
    /// Starts a single member for a test, in a temporary directory and on free ports of 127.0.0.1. Dropping it stops
    /// the member and deletes the directory, at the latest when the caller's runtime ends.
    ///
    /// # Errors
    /// Fails if no directory, thread or port is available.
    pub async fn temporary() -> Result<Self> {
        Self::temporary_in(std::env::temp_dir()).await
    }

    async fn temporary_in(parent: PathBuf) -> Result<Self> {
        let (started, handle) = oneshot::channel();
        let thread = JoinedThread::spawn("etcd-rs", move || run(&parent, started));
        let runtime_thread = Some(thread.map_err(Error::io("start a thread"))?);
        Ok(Self { runtime_thread, ..handle.await.unwrap_or(Err(GONE))? })
    }
}

fn run(parent: &Path, started: oneshot::Sender<Result<Server>>) {
    let start = || {
        let dir = tempfile::tempdir_in(parent).map_err(Error::io("create a temporary directory"))?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.map_err(Error::io("start a runtime"))?;
        let server = runtime.block_on(start_on_free_ports(dir.path()))?;
        Ok((dir, runtime, server))
    };
    let (dir, runtime, mut server) = match start() {
        Ok(running) => running,
        Err(error) => return drop(started.send(Err(error))),
    };
    let (done, deleted) = oneshot::channel();
    let stopped = std::mem::replace(&mut server.stopped, deleted);
    drop(started.send(Ok(server)));
    let stopped = stopped.blocking_recv().unwrap_or(Err(GONE));
    drop(runtime);
    drop(done.send(stopped.and(dir.close().map_err(Error::io("delete the temporary directory")))));
}

async fn start_on_free_ports(dir: &Path) -> Result<Server> {
    let mut config = Config::on_free_ports(dir);
    let security = Security::prepare(&config)?;
    let ports = Ports::bind(&config, &security, Capacity::of_process()?, None)?;
    ports.advertise(&mut config)?;
    Box::pin(start::start(config, Environment::default(), security.dial, ports)).await
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_temporary_member_advertises_its_ports_and_leaves_nothing_behind() {
        let parent = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let server = Server::temporary_in(parent.path().to_owned()).await.unwrap();
            let listed = server.client().await.unwrap().members().await.unwrap().members.remove(0);
            assert_eq!(listed.client_ur_ls, [format!("http://{}", server.client_addresses()[0])]);
            let port = listed.peer_ur_ls[0].strip_prefix("http://127.0.0.1:").unwrap();
            TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
            assert_eq!(parent.path().read_dir().unwrap().count(), 1);
        });
        drop(runtime);
        assert_eq!(parent.path().read_dir().unwrap().count(), 0);
    }
}
