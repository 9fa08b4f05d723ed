//! Tries each given and advertised URL as a client would: with a new connection, a login and a linearizable read.

use std::collections::BTreeSet;
use std::time::Duration;

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{StandbyStatusRequest, StandbyStatusResponse};
use api::etcdserverpb::AuthenticateRequest;
use api::etcdserverpb::auth_client::AuthClient;
use api::status;
use client::{Client, ConnectOptions, Error};
use diagnosis::{Certificate, Obstacle, Responder, Visit};
use futures_util::future::{join, join_all, join3};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::metrics_page::{self, ServerDetails};
use super::probe;
use crate::failure::Result;
use crate::global::Globals;
use crate::trouble;

/// For the given URLs, and again for those that they list.
const TIMEOUT: Duration = Duration::from_secs(4);
/// A member logs each connection that closes before its handshake, so only a slow URL gets one.
const TROUBLE_DELAY: Duration = Duration::from_millis(250);

pub(super) async fn all(globals: &Globals) -> Result<Vec<Visit>> {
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
    if globals.has_secret()? && given.iter().all(|url| url.starts_with("https://")) {
        let plain: BTreeSet<_>;
        (plain, urls) = urls.into_iter().partition(|url| url.starts_with("http://"));
        visits.extend(plain.into_iter().map(|url| Visit {
            url,
            is_given: false,
            result: Err(Obstacle::Other("it has no TLS, so it gets no password or token".to_owned())),
            certificates: Vec::new(),
        }));
    }
    let issuer = visits.iter().find(|visit| visit.result.is_ok()).map(|visit| visit.url.clone());
    let rejecting = timeout(TIMEOUT, rejecting_tokens(globals, issuer, given.iter().chain(&urls)));
    let (advertised, rejecting) =
        join(visit_all(globals, Vec::from_iter(urls.clone()), false), Box::pin(rejecting)).await;
    visits.extend(advertised?);
    let rejecting = rejecting.ok().flatten().unwrap_or_default();
    for visit in &mut visits {
        if let Ok(responder) = &mut visit.result {
            responder.rejects_token = rejecting.contains(&visit.url);
        }
    }
    Ok(visits)
}

/// A client logs in once, and sends that token to all its endpoints. Returns the URLs that reject it.
async fn rejecting_tokens(
    globals: &Globals,
    issuer: Option<String>,
    urls: impl Iterator<Item = &String>,
) -> Option<Vec<String>> {
    let (name, password) = globals.credentials().ok()??;
    let options = globals.anonymous_options(vec![issuer?]).ok()?;
    let mut auth = AuthClient::new(Client::connect(options.clone()).await.ok()?.transport());
    let token = auth.authenticate(AuthenticateRequest { name, password }).await.ok()?.into_inner().token;
    let rejects = async |url: &String| {
        let client = Client::connect(options.clone().with_endpoints([url]).token(&token)).await.ok()?;
        let error =
            timeout(TIMEOUT / 2, client.get("health").count_only().into_future()).await.ok()?.err()?;
        error.is(status::INVALID_AUTH_TOKEN).then(|| url.clone())
    };
    Some(join_all(urls.map(rejects)).await.into_iter().flatten().collect())
}

/// Writes an endpoint as a member would advertise it.
fn with_scheme(globals: &Globals, endpoint: &str) -> Result<String> {
    Ok(match globals.tls()? {
        _ if endpoint.contains("://") || endpoint.starts_with("unix") => {
            endpoint.trim_end_matches('/').to_owned()
        }
        Some(_) => format!("https://{endpoint}"),
        None => format!("http://{endpoint}"),
    })
}

async fn visit_all(globals: &Globals, urls: Vec<String>, is_given: bool) -> Result<Vec<Visit>> {
    let options = globals.own_options(Vec::new())?;
    Ok(join_all(urls.into_iter().map(|url| Box::pin(visit(globals, &options, url, is_given)))).await)
}

async fn visit(globals: &Globals, options: &ConnectOptions, url: String, is_given: bool) -> Visit {
    let deadline = Instant::now() + TIMEOUT;
    let mut details = ServerDetails::default();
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
                error if error.is(status::NOT_SUPPORTED_FOR_LEARNER) => Obstacle::Learner,
                error => Obstacle::Other(trouble::readable(error).to_string()),
            })?,
        };
        Ok(Box::pin(describe(&client, responder, deadline)).await)
    };
    let scraping = async {
        if is_given {
            Some(timeout_at(deadline, metrics_page::read(globals, &url, &mut details)).await)
        } else {
            None
        }
    };
    let (mut result, scraped) = join(Box::pin(asking), Box::pin(scraping)).await;
    if let (Ok(responder), Some(scraped)) = (&mut result, scraped) {
        responder.is_stalling = scraped.is_err();
        let own =
            scraped.into_iter().flatten().find(|scrape| scrape.member_id() == Some(responder.member_id));
        responder.started = own.and_then(|scrape| scrape.started());
    }
    Visit { certificates: Certificate::list(details.certificates, &url, ""), url, is_given, result }
}

async fn identify(options: ConnectOptions, deadline: Instant) -> Result<(Client, Responder), Error> {
    let identifying = async {
        let client = Client::connect(options).await?;
        let (header, members) = match client.members_serializable().await? {
            list if probe::is_of_proxy(&list) => (client.status().await?.header, Vec::new()),
            list => (list.header, list.members),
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
