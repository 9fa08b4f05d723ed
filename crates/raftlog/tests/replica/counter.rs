//! A machine in three versions.

use std::io::{self, Read, Write};

use raftlog::{Machine, Replica};

/// Version 2 has the new command `double`. Version 3 saves another format.
pub(crate) struct Counter<const VERSION: u32>(pub(crate) u64);

impl<const VERSION: u32> Machine for Counter<VERSION> {
    type Output = Option<u64>;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: &[u8]) -> Option<u64> {
        self.apply_as(VERSION, command)
    }

    fn apply_as(&mut self, cluster_version: u32, command: &[u8]) -> Option<u64> {
        assert!(cluster_version <= VERSION);
        match command {
            b"add" => self.0 += 1,
            b"double" if cluster_version >= 2 => self.0 *= 2,
            _ => return None,
        }
        Some(self.0)
    }

    fn command_version(command: &[u8]) -> u32 {
        if command == b"double" { VERSION.min(2) } else { 1 }
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        if VERSION < 3 { write!(to, "{}", self.0) } else { write!(to, "{:x}", self.0) }
    }

    fn state_version(&self) -> u32 {
        if VERSION < 3 { 1 } else { 3 }
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        Self::load_as(VERSION, from)
    }

    fn load_as(state_version: u32, from: &mut dyn Read) -> io::Result<Self> {
        let radix = if state_version < 3 { 10 } else { 16 };
        u64::from_str_radix(&io::read_to_string(from)?, radix).map(Self).map_err(io::Error::other)
    }
}

pub(crate) async fn count<const VERSION: u32>(replica: &Replica<Counter<VERSION>>) -> u64 {
    replica.read(|counter| counter.0).await.unwrap()
}
