//! Lets the servers of a group take turns: only the one whose load holds the baton works.

use tokio::sync::{Mutex, MutexGuard};

/// The right to load a server. Loads get it in the order in which they asked.
#[derive(Debug)]
pub(crate) struct Baton<'a> {
    shared: &'a Mutex<()>,
    held: Option<MutexGuard<'a, ()>>,
}

impl<'a> Baton<'a> {
    /// Waits for the first turn.
    pub(crate) async fn take(shared: &'a Mutex<()>) -> Self {
        Self { shared, held: Some(shared.lock().await) }
    }

    /// Gives each other load one turn.
    pub(crate) async fn pass(&mut self) {
        self.held = None;
        self.held = Some(self.shared.lock().await);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn two_loads_alternate_and_one_goes_on_alone() {
        let shared = Mutex::new(());
        let order = RefCell::new(String::new());
        let load = async |name, turns| {
            let mut baton = Baton::take(&shared).await;
            for _ in 0..turns {
                order.borrow_mut().push(name);
                tokio::task::yield_now().await;
                order.borrow_mut().push(name);
                baton.pass().await;
            }
        };
        tokio::join!(load('a', 2), load('b', 4));
        assert_eq!(order.into_inner(), "aabbaabbbbbb");
    }
}
