//! Tries each given and advertised URL as a client would: with a new connection, a login and a linearizable read.

use std::collections::BTreeSet;
use std::time::Duration;

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{StandbyStatusRequest, StandbyStatusResponse};
use client::{Client, ConnectOptions, Error};
use diagnosis::{Certificate, Obstacle, Responder, Visit};
use futures_util::future::{join, join_all, join3};
use tokio::time::{Instant, sleep, timeout_at};

use super::metrics_page::{self, ServerDetails};
use super::probe;
use crate::failure::Outcome;
use crate::global::Globals;
use crate::trouble;

/// For the given URLs, and again for those that they list.
const TIMEOUT: Duration = Duration::from_secs(4);
/// A member logs each connection that closes before its handshake, so only a slow URL gets one.
const TROUBLE_DELAY: Duration = Duration::from_millis(250);

pub(super) async fn all(globals: &Globals) -> Outcome<Vec<Visit>> {
    let mut given = Vec::new();
    for endpoint in globals.endpoints().await? {
        let url = with_scheme(globals, &endpoint)?;
        if !given.contains(&url) {
            given.push(url);
        }
    }
    let mut visits = visit_all(globals, given.clone(), true).await?;
    let responders: Vec<_> = visits.iter().filter_map(|visit| visit.result.as_ref().ok()).collect();
    let mut urls = BTreeSet::new();
    for responder in &responders {
        urls.extend(responder.members.iter().flat_map(|member| member.client_ur_ls.clone()));
        if responders.iter().any(|other| other.cluster_id != responder.cluster_id) {
            urls.extend(responder.source.clone());
        }
    }
    urls.retain(|url| !given.contains(url));
    visits.extend(visit_all(globals, urls.into_iter().collect(), false).await?);
    Ok(visits)
}

/// Writes an endpoint as a member would advertise it.
fn with_scheme(globals: &Globals, endpoint: &str) -> Outcome<String> {
    Ok(match globals.tls()? {
        _ if endpoint.contains("://") || endpoint.starts_with("unix") => {
            endpoint.trim_end_matches('/').to_owned()
        }
        Some(_) => format!("https://{endpoint}"),
        None => format!("http://{endpoint}"),
    })
}

async fn visit_all(globals: &Globals, urls: Vec<String>, is_given: bool) -> Outcome<Vec<Visit>> {
    let options = globals.own_options(Vec::new())?;
    Ok(join_all(urls.into_iter().map(|url| Box::pin(visit(globals, &options, url, is_given)))).await)
}

async fn visit(globals: &Globals, options: &ConnectOptions, url: String, is_given: bool) -> Visit {
    let (deadline, mut details) = (Instant::now() + TIMEOUT, ServerDetails::default());
    let asking = async {
        let connecting = Box::pin(identify(options.clone().with_endpoints([&url]), deadline));
        // The client retries a closed port until the deadline, and keeps the error to itself.
        let trouble = async {
            sleep(TROUBLE_DELAY).await;
            trouble::reason(&url, false).await
        };
        let (client, responder) = tokio::select! {
            Some(reason) = trouble => return Err(Obstacle::Other(reason)),
            connected = connecting => connected.map_err(|error| match error {
                Error::Unreachable { reason } => Obstacle::Handshake(reason),
                error => Obstacle::Other(error.to_string()),
            })?,
        };
        Ok(Box::pin(describe(&client, responder, deadline)).await)
    };
    let scraping = async {
        if is_given {
            probe::in_time(metrics_page::read(globals, &url, &mut details)).await.ok()
        } else {
            None
        }
    };
    let (mut result, scrape) = join(Box::pin(asking), scraping).await;
    if let (Ok(responder), Some(scrape)) = (&mut result, scrape) {
        responder.started = scrape.started().filter(|_| scrape.member_id() == Some(responder.member_id));
    }
    Visit { certificates: Certificate::list(details.certificates, &url, ""), url, is_given, result }
}

async fn identify(options: ConnectOptions, deadline: Instant) -> Result<(Client, Responder), Error> {
    let identifying = async {
        let client = Client::connect(options).await?;
        // A learner lists no members, and a proxy may list itself, without a header.
        let (header, members) = match client.members_serializable().await {
            Ok(list) if list.header.is_some() => (list.header, list.members),
            Err(error) if !error.is(api::status::NOT_SUPPORTED_FOR_LEARNER) => return Err(error),
            _ => (client.status().await?.header, Vec::new()),
        };
        let header = header.unwrap_or_default();
        let responder = Responder {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            members,
            ..Responder::default()
        };
        Ok((client, responder))
    };
    timeout_at(deadline, identifying).await.unwrap_or(Err(Error::DeadlineExceeded))
}

async fn describe(client: &Client, responder: Responder, deadline: Instant) -> Responder {
    let (read, status, standby) = join3(
        probe::read(client, deadline - Instant::now()),
        timeout_at(deadline, client.status()),
        timeout_at(
            deadline,
            client.standby_status(StandbyStatusRequest { check: false, serializable: true }),
        ),
    )
    .await;
    let errors = status.into_iter().flatten().flat_map(|status| status.errors);
    let is_standby = |status: &StandbyStatusResponse| !matches!(status.role(), Role::Primary | Role::Fenced);
    Responder {
        read_error: read.and_then(Result::err),
        alarms: errors.filter_map(|error| probe::alarm(&error)).collect(),
        source: standby.into_iter().flatten().filter(is_standby).flat_map(|status| status.source).collect(),
        ..responder
    }
}
