//! Keeps other users out of the chains of a directory that are not encrypted.
//!
//! Only the folders of those chains are closed. The location may be a shared mount, where other users read encrypted chains.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use super::Store;
use crate::catalog::Chain;
use crate::keys::Key;
use crate::name::ChainId;
use crate::{Result, blocking};

const PRIVATE: u32 = 0o700;
const GROUP_AND_OTHERS: u32 = 0o077;

impl Store {
    /// The store for a writer without a key.
    pub(crate) fn for_plain_objects(self) -> Self {
        Self { plain_directory: self.directory(), ..self }
    }

    /// Creates the folder for a plain object. object_store would leave it open to all users.
    pub(super) async fn prepare_folder(&self, chain: ChainId) -> Result<()> {
        let Some(root) = self.plain_directory.clone() else { return Ok(()) };
        let create = move || {
            let folder = root.join(chain.directory());
            if folder.is_dir() {
                return Ok(());
            }
            DirBuilder::new().recursive(true).mode(PRIVATE).create(folder)?;
            File::open(root)?.sync_all()
        };
        blocking(create).await.map_err(|error: io::Error| self.failed("write to", &error))
    }

    /// Closes the folder of a chain if it is open and not encrypted, as earlier versions have left it.
    pub(crate) async fn close_if_plain(&self, chain: &Chain) -> Result<()> {
        let Some(folder) = self.directory.as_ref().map(|root| root.join(chain.id.directory())) else {
            return Ok(());
        };
        for object in chain.snapshots.last().into_iter().chain(chain.last_segment()) {
            if self.key_of(object).await? == Some(Key::NONE.id()) {
                let verb = format!("keep other users out of the unencrypted chain {} in", chain.id);
                return blocking(move || close(&folder)).await.map_err(|error| self.failed(&verb, &error));
            }
        }
        Ok(())
    }
}

fn close(folder: &Path) -> io::Result<()> {
    match fs::metadata(folder).map(|metadata| metadata.permissions().mode()) {
        Ok(mode) if mode & GROUP_AND_OTHERS != 0 => {
            fs::set_permissions(folder, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
        }
        // The retention of another process may have deleted the chain.
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
