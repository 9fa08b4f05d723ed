//! How to upgrade a [`Machine`](crate::Machine) from version 1 to 2 without a refused command.
//!
//! Version 2 of this warehouse adds a command and a field. That takes three items:
//!
//! | item | without it |
//! |---|---|
//! | [`VERSION`](crate::Machine::VERSION) | Old members ignore the new command, and their state diverges silently. |
//! | [`command_version`](crate::Machine::command_version) | An upgraded member refuses old commands, too, until all are upgraded. |
//! | [`state_version`](crate::Machine::state_version) | An upgraded member cannot be rolled back, and its snapshot stops an old member. |
//!
//! You need [`apply_as`](crate::Machine::apply_as) only if an old command gets another effect, or if members propose bytes that
//! they have not decoded. You need [`load_as`](crate::Machine::load_as) only if `load` cannot read both formats.
//!
//! Drain the requests of each member before its [`shutdown`](crate::Replica::shutdown), because a stopping member takes none.
//!
//! # When a rollback stops being possible
//!
//! **You can roll back until the last member starts with version 2**, or the last old member is removed. The
//! [cluster version](crate::Replica::cluster_version) then rises by itself, even if you never send a new command. From then on
//! version 1 stops with an error, and only a [backup](crate::Replica::backup) from before leads back. So take a backup first,
//! and leave one member on version 1 until you trust the new code.
//!
//! # Example
//!
//! ```
//! use std::io::{self, Read, Write};
//!
//! use raftlog::{Config, Machine, Replica};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! enum CommandV1 {
//!     Deliver(u32),
//! }
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct WarehouseV1 {
//!     stock: u32,
//! }
//!
//! impl Machine for WarehouseV1 {
//!     type Output = Option<u32>;
//!
//!     fn apply(&mut self, command: &[u8]) -> Option<u32> {
//!         let CommandV1::Deliver(count) = serde_json::from_slice(command).ok()?;
//!         self.stock = self.stock.checked_add(count)?;
//!         Some(self.stock)
//!     }
//!
//!     fn save(&self, to: &mut dyn Write) -> io::Result<()> {
//!         Ok(serde_json::to_writer(to, self)?)
//!     }
//!
//!     fn load(from: &mut dyn Read) -> io::Result<Self> {
//!         Ok(serde_json::from_reader(from)?)
//!     }
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! enum CommandV2 {
//!     Deliver(u32),
//!     Sell(u32),
//! }
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct WarehouseV2 {
//!     stock: u32,
//!     // The files of version 1 lack this field, and version 1 ignores it.
//!     #[serde(default)]
//!     sold: u64,
//! }
//!
//! impl Machine for WarehouseV2 {
//!     type Output = Option<u32>;
//!     const VERSION: u32 = 2;
//!
//!     fn command_version(command: &[u8]) -> u32 {
//!         match serde_json::from_slice(command) {
//!             Ok(CommandV2::Deliver(_)) => 1,
//!             Ok(CommandV2::Sell(_)) | Err(_) => 2,
//!         }
//!     }
//!
//!     // Version 1 loses nothing while the new field has its default.
//!     fn state_version(&self) -> u32 {
//!         if self.sold == 0 { 1 } else { 2 }
//!     }
//!
//!     fn apply(&mut self, command: &[u8]) -> Option<u32> {
//!         match serde_json::from_slice(command).ok()? {
//!             CommandV2::Deliver(count) => self.stock = self.stock.checked_add(count)?,
//!             CommandV2::Sell(count) => {
//!                 self.stock = self.stock.checked_sub(count)?;
//!                 self.sold += u64::from(count);
//!             }
//!         }
//!         Some(self.stock)
//!     }
//!
//!     fn save(&self, to: &mut dyn Write) -> io::Result<()> {
//!         Ok(serde_json::to_writer(to, self)?)
//!     }
//!
//!     fn load(from: &mut dyn Read) -> io::Result<Self> {
//!         Ok(serde_json::from_reader(from)?)
//!     }
//! }
//!
//! type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
//!
//! async fn send<M: Machine>(replica: &Replica<M>, command: impl Serialize) -> Result<M::Output> {
//!     Ok(replica.propose(serde_json::to_vec(&command)?).await?)
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<()> {
//!     let hosts = Hosts::new()?;
//!     let start_v1 = |id| hosts.start::<WarehouseV1>(id);
//!     let (first, second, third) = tokio::try_join!(start_v1(1), start_v1(2), start_v1(3))?;
//!     send(&first, CommandV1::Deliver(10)).await?;
//!
//!     // Old and upgraded members take the old command.
//!     let first: Replica<WarehouseV2> = hosts.restart(first).await?;
//!     send(&first, CommandV2::Deliver(10)).await?;
//!     let second: Replica<WarehouseV2> = hosts.restart(second).await?;
//!     send(&third, CommandV1::Deliver(10)).await?;
//!
//!     // A rollback works while the third member is old.
//!     let second: Replica<WarehouseV1> = hosts.restart(second).await?;
//!     send(&second, CommandV1::Deliver(10)).await?;
//!     let second: Replica<WarehouseV2> = hosts.restart(second).await?;
//!
//!     // Offer the new command once the cluster has its version.
//!     let third: Replica<WarehouseV2> = hosts.restart(third).await?;
//!     third.applied().wait_for(|_| third.cluster_version() >= 2).await?;
//!     assert_eq!(send(&third, CommandV2::Sell(5)).await?, Some(35));
//!
//!     // Now it is too late for a rollback.
//!     let refusal = hosts.restart::<WarehouseV1>(third).await.unwrap_err();
//!     assert!(refusal.to_string().contains("needs version 2"));
//!     tokio::try_join!(first.shutdown(), second.shutdown())?;
//!     Ok(())
//! }
//!
//! /// Stands for three hosts.
//! struct Hosts {
//!     dir: tempfile::TempDir,
//!     ports: [std::net::TcpListener; 3],
//! }
//!
//! impl Hosts {
//!     fn new() -> Result<Self> {
//!         let port = || std::net::TcpListener::bind("127.0.0.1:0");
//!         Ok(Self { dir: tempfile::tempdir()?, ports: [port()?, port()?, port()?] })
//!     }
//!
//!     async fn start<M: Machine + Default>(&self, id: u64) -> Result<Replica<M>> {
//!         let urls = self.ports.iter().flat_map(|port| port.local_addr()).map(|at| format!("http://{at}"));
//!         let port = self.ports[usize::try_from(id)? - 1].try_clone()?;
//!         port.set_nonblocking(true)?;
//!         let config = Config::new(id, 7, self.dir.path().join(id.to_string()));
//! #       let config = Config { proposal_timeout: std::time::Duration::from_secs(120), ..config };
//!         let builder = Replica::builder(config).bootstrap((1..).zip(urls)).listen(port.try_into()?);
//!         let replica = builder.open(M::default()).await?;
//!         // The member is ready once a read succeeds. Only then stop the next one.
//!         replica.read(|_| ()).await?;
//!         Ok(replica)
//!     }
//!
//!     async fn restart<M: Machine + Default>(&self, replica: Replica<impl Machine>) -> Result<Replica<M>> {
//!         let id = replica.status().id;
//!         replica.shutdown().await?;
//!         self.start(id).await
//!     }
//! }
//! ```
