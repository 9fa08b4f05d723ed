//! A counter whose cluster grows to three members with TLS, and then goes on without its founder.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::io::{self, Read, Write};

use raftlog::{Config, Machine, Replica};
use tokio::net::TcpListener;

struct Counter(u64);

impl Machine for Counter {
    type Output = u64;

    fn apply(&mut self, _command: &[u8]) -> u64 {
        self.0 += 1;
        self.0
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        io::read_to_string(from)?.parse().map(Self).map_err(io::Error::other)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // This only encrypts. To admit only your members, set `cert_file`, `key_file` and `trusted_ca_file`.
    let settings = tls::self_signed(&dir.path().join("tls"), &["127.0.0.1".to_owned()], 1)?;
    let mut replicas: Vec<Replica<Counter>> = Vec::new();
    for id in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://{}", listener.local_addr()?);
        let config = Config::new(id, 1, dir.path().join(id.to_string()));
        let founder = (id == 1).then_some((id, &url));
        let builder = Replica::builder(config).bootstrap(founder).listen(listener).tls(settings.clone());
        let replica = builder.open(Counter(0)).await?;
        if let Some(member) = replicas.last() {
            member.add_voter(id, url).await?;
        }
        println!("member {id} draws ticket {}", replica.propose("next").await?);
        replicas.push(replica);
    }
    replicas.remove(0).shutdown().await?;
    replicas[0].remove(1).await?;
    println!("without the founder: {}", replicas[1].read(|counter| counter.0).await?);
    for replica in replicas {
        replica.shutdown().await?;
    }
    Ok(())
}
