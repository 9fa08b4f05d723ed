//! What a member holds when its rows begin.

use anyhow::Result;

use super::http;
use super::session::{Loaded, Session};
use crate::data_set::{DataSet, OBJECT, SMALL};
use crate::flags::Flags;
use crate::load::auth::Admin;
use crate::wire::Connection;

/// The contents of a member. Each key of its [`DataSet`] has two versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    /// 1000 keys with small values.
    Few,
    /// No keys, so that the background work of large writes disturbs no other rows.
    Empty,
    /// 50,000 keys with small values.
    Small,
    /// 10,000 keys with values of 8 kB.
    Large,
    /// Authentication is enabled.
    Auth,
    /// 5000 keys of the v2 API, in five directories.
    V2,
}

impl Data {
    pub(super) const ALL: [Self; 6] =
        [Self::Few, Self::Empty, Self::Small, Self::Large, Self::Auth, Self::V2];

    pub(super) fn set(self, flags: &Flags) -> DataSet {
        let (keys, value_bytes) = match self {
            Self::Few => (1000, SMALL),
            Self::Small => (50_000, SMALL),
            Self::Large => (10_000, OBJECT),
            Self::V2 => (5000, SMALL),
            Self::Empty | Self::Auth => (0, SMALL),
        };
        DataSet::new(if flags.quick { keys / 10 } else { keys }, value_bytes)
    }

    /// Further flags of the member.
    pub(super) fn flags(self) -> Vec<String> {
        if self == Self::V2 { vec!["--enable-v2=true".to_owned()] } else { Vec::new() }
    }

    /// Fills a new member.
    pub(super) async fn load(self, session: &Session<'_>) -> Result<Loaded> {
        let mut loaded = Loaded::default();
        match self {
            Self::V2 => http::fill_v2(session).await?,
            Self::Auth => {
                let mut admin = Admin { connection: Connection::open(session.address).await? };
                admin.set_up().await?;
                loaded.user_token = Some(admin.require_tokens().await?);
                loaded.root_token = Some(admin.log_in("root").await?);
            }
            _ => {
                let set = session.set;
                let client = session.client().await?;
                set.put(client, 0..set.keys).await?;
                loaded.old_revision = client.revision().await?;
                set.put(client, set.scattered(0..set.keys)).await?;
            }
        }
        Ok(loaded)
    }
}
