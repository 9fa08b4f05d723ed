//! Selects the program by the name of its file.
//!
//! | the name | examples | program |
//! |---|---|---|
//! | contains `etcd`, and later `utl` | `etcdutl`, `etcd-rs-utl.old` | `etcd-rs-utl` |
//! | contains `etcd`, and later `ctl` | `etcdctl`, `etcd-rs-ctl-3.7` | `etcd-rs-ctl` |
//! | otherwise begins with `etcd` | `etcd`, `etcd-rs.old` | the server |
//! | anything else | | `etcd-rs-ctl` |

/// What the binary runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Server,
    Ctl,
    Utl,
}

impl Program {
    pub(crate) fn of(file_name: &str) -> Self {
        let Some((before, after)) = file_name.split_once("etcd") else { return Self::Ctl };
        let tools = [("ctl", Self::Ctl), ("utl", Self::Utl)].into_iter();
        match tools.filter_map(|(word, tool)| Some((after.find(word)?, tool))).min_by_key(|(at, _)| *at) {
            Some((_, tool)) => tool,
            None if before.is_empty() => Self::Server,
            None => Self::Ctl,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `etcdutl.old` started the client.
    #[test]
    fn a_copy_with_a_suffix_is_the_same_program() {
        for (names, expected) in [
            (["etcd", "etcd-rs"], Program::Server),
            (["etcdctl", "etcd-rs-ctl"], Program::Ctl),
            (["etcdutl", "etcd-rs-utl"], Program::Utl),
            (["other", "ask-etcd"], Program::Ctl),
        ] {
            for suffix in ["", ".old", "-3.7", "_linux_amd64"] {
                assert_eq!(names.map(|name| Program::of(&format!("{name}{suffix}"))), [expected; 2]);
            }
        }
    }
}
