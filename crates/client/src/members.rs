//! Keeps the endpoints of a client in step with the member list.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{Member, MemberListRequest};
use tokio::time::timeout;

use crate::Client;
use crate::channel::{Connection, Pool};
use crate::core::Core;

/// The longest wait for the list, and for the response at an advertised URL.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until it is aborted. While the list cannot be read, the endpoints stay as they are.
pub(crate) async fn follow(client: Client, interval: Duration) {
    loop {
        let pool = client.core.pool();
        if let Ok(Ok(list)) = timeout(TIMEOUT, client.members()).await {
            let cluster_id = list.header.unwrap_or_default().cluster_id;
            let mut members = Vec::new();
            for member in list.members.iter().filter(|member| !member.is_learner) {
                members.extend(connect(&client.core, &pool, member, cluster_id).await);
            }
            let next = pool.with_members(members);
            client.core.pool.send_if_modified(|current| {
                // The user may have set other endpoints meanwhile.
                let is_new = Arc::ptr_eq(current, &pool) && next.endpoints() != pool.endpoints();
                if is_new {
                    *current = Arc::new(next);
                }
                is_new
            });
        }
        drop(pool);
        tokio::time::sleep(interval).await;
    }
}

/// The connection that the pool has to a member, or a new one to its first URL at which the same cluster responds.
async fn connect(core: &Core, pool: &Pool, member: &Member, cluster_id: u64) -> Option<Arc<Connection>> {
    let urls: Vec<_> = member.client_ur_ls.iter().filter(|url| pool.may_add(url)).collect();
    if let Some(known) = urls.iter().find_map(|url| pool.find(url)) {
        return Some(known);
    }
    for connection in urls.into_iter().filter_map(|url| Connection::to(url, &core.options).ok()) {
        let mut stub = connection.stub().cluster();
        let list = timeout(TIMEOUT, stub.member_list(core.sign(MemberListRequest::default()))).await;
        if list.is_ok_and(|list| {
            list.is_ok_and(|list| list.get_ref().header.is_some_and(|header| header.cluster_id == cluster_id))
        }) {
            return Some(Arc::new(connection));
        }
    }
    None
}
