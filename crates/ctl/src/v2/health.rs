//! `cluster-health`.

use std::time::Duration;

use serde::Deserialize;

use super::http::{Endpoints, HttpResponse, failure};
use crate::failure::{Failure, Result};
use crate::output::out_line;

const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// Prints whether each member is healthy.
pub(super) async fn check(endpoints: &Endpoints, forever: bool) -> Result {
    let listed = match endpoints.send("GET", "/v2/members", "", true).await {
        Ok(answer) => serde_json::from_slice(&answer.body)
            .map_err(|error| failure(4, &format!("invalid list of members: {error}"))),
        Err(failure) => Err(failure),
    };
    let Members { members } = match listed {
        Ok(listed) => listed,
        Err(failure) => {
            out_line("cluster may be unhealthy: failed to list members")?;
            return Err(failure);
        }
    };
    loop {
        let mut healthy = 0;
        for member in &members {
            healthy += usize::from(is_healthy(endpoints, member).await?);
        }
        out_line(match healthy {
            all if all == members.len() => "cluster is healthy",
            0 => "cluster is unavailable",
            _ => "cluster is degraded",
        })?;
        if !forever {
            return if healthy == members.len() { Ok(()) } else { Err(Failure::silent(5)) };
        }
        out_line("\nnext check after 10 second...\n")?;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn is_healthy(endpoints: &Endpoints, member: &Member) -> Result<bool> {
    let Member { id, client_urls: urls } = member;
    if urls.is_empty() {
        out_line(format!("member {id} is unreachable: no available published client urls"))?;
        return Ok(false);
    }
    for url in urls {
        match endpoints.health(url).await {
            Ok(HttpResponse { body, .. }) => {
                let health: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let is_healthy = health["health"] == "true" || health["health"] == true;
                let state = if is_healthy { "healthy" } else { "unhealthy" };
                out_line(format!("member {id} is {state}: got {state} result from {url}"))?;
                return Ok(is_healthy);
            }
            Err(error) => {
                out_line(format!("failed to check the health of member {id} on {url}: {error}"))?;
            }
        }
    }
    out_line(format!("member {id} is unreachable: [{}] are all unreachable", urls.join(" ")))?;
    Ok(false)
}
