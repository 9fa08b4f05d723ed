//! Identifies callers and checks their permissions.
//!
//! The table of [methods](super::methods) defines what each call requires. If that depends on the keys or
//! names in the request, the handler checks it. While authentication is disabled, nothing is checked.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::auth::{Identity, Rules};
use api::status::{self, Status};
use bytes::Bytes;
use http::HeaderMap;
use http::request::Parts;
use state::{Command, Permit};

use super::audit::AuditOrigin;
use super::{GrpcServer, ReadScope};
use crate::admission::{ConnectionId, Prepaid, Share};
use crate::grpc::{Failure, deadline, header};
use crate::member::access_sampler::ClientName;
use crate::watch_hub::WatchUser;

/// What a caller needs while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    /// The handler checks the permissions for the keys or names in the request.
    Request,
    /// Any valid user.
    User,
    /// The role root.
    Root,
}

/// The credentials and the deadline of a call.
#[derive(Clone)]
pub(crate) struct Caller {
    token: Option<Arc<str>>,
    certificate_user: Option<Arc<str>>,
    /// The host of the client, if it has connected over TCP.
    pub(super) address: Option<IpAddr>,
    /// The client's address with its port.
    pub(super) remote: Option<SocketAddr>,
    /// The connection whose turns the call takes.
    pub(super) connection: ConnectionId,
    /// Whether the memory for the response is [reserved already](Prepaid).
    pub(super) is_prepaid: bool,
    /// Whether the call [may come from a standby](super::route::may_be_standby) of this cluster.
    pub(super) may_be_standby: bool,
    /// Whether the call has `client-api-version`, which Go's client sends.
    pub(super) has_api_version: bool,
    /// The deadline by the member's clock, if the client has set one.
    pub(super) until: Option<Duration>,
    pub(super) origin: AuditOrigin,
}

impl Caller {
    fn of(head: &Parts, server: &GrpcServer) -> Self {
        // Behind a proxy, the certificate is the proxy's and not the user's.
        let certificate_user = if head.headers.contains_key(&header::GATEWAY) {
            None
        } else {
            server.certificate_user(&head.extensions).cloned()
        };
        let timeout = deadline::timeout(&head.headers).unwrap_or_default();
        let until = timeout.map(|timeout| server.member.clock.now().saturating_add(timeout));
        let ::serve::Origin { connection, address: remote, .. } = ::serve::Origin::of(&head.extensions);
        let address = remote.map(|address| address.ip().to_canonical());
        let is_prepaid = head.extensions.get::<Prepaid>().is_some();
        Self {
            token: token(&head.headers),
            certificate_user,
            address,
            remote,
            connection,
            is_prepaid,
            may_be_standby: false,
            has_api_version: head.headers.contains_key(&header::CLIENT_API_VERSION),
            until,
            origin: AuditOrigin::of(server, head),
        }
    }

    /// Gives a command the caller's deadline and connection.
    pub(super) fn command(&self, command: Command) -> Command {
        command.until(self.until).on_connection(self.connection.get())
    }

    /// The user of a watch that the caller creates while authentication is disabled.
    pub(super) fn unauthenticated(&self) -> WatchUser {
        // A token takes precedence over the certificate.
        WatchUser {
            name: self.certificate_user.clone().filter(|_| self.token.is_none()),
            ..WatchUser::default()
        }
    }

    /// The same caller as a user whose token is no longer checked. Like a certificate, the name does not expire.
    pub(super) fn as_user(&self, username: Arc<str>) -> Self {
        Self { token: None, certificate_user: Some(username), ..self.clone() }
    }

    /// The same caller without a deadline, for work that must continue after it.
    pub(super) fn without_deadline(&self) -> Self {
        Self { until: None, ..self.clone() }
    }
}

/// Returns the first value of `token`, or else of `authorization`.
fn token(headers: &HeaderMap) -> Option<Arc<str>> {
    let value = headers.get(&header::TOKEN).or_else(|| headers.get(http::header::AUTHORIZATION))?;
    let token = String::from_utf8_lossy(value.as_bytes());
    let token = token.strip_prefix("Bearer ").unwrap_or(&token);
    Some(super::token_form::unmarked(token))
}

impl GrpcServer {
    /// The caller of the request with this head.
    pub(super) fn caller(&self, head: &Parts) -> Caller {
        Caller::of(head, self)
    }

    /// Waits until there is memory for a response of this size.
    pub(super) async fn reserve(&self, caller: &Caller, bytes: usize) -> Share {
        if caller.is_prepaid {
            return Share::default();
        }
        self.admission.reserve(caller.connection, bytes).await
    }

    /// Returns the caller's identity and the current rules. The identity is `None` while authentication is
    /// disabled, or if the caller has no credentials.
    pub(super) async fn identity(&self, caller: &Caller) -> Result<(Option<Identity>, Arc<Rules>), Failure> {
        self.wait_for_token(caller, status::INVALID_AUTH_TOKEN).await?;
        let rules = Arc::clone(&self.member.users.rules());
        Ok((self.identify(caller, &rules)?, rules))
    }

    /// Waits until this member has applied the entry that announces the caller's token, because another
    /// member may have issued the token just before. The token may also be forged, or from another cluster. So the
    /// wait also ends with a read barrier, after which this member knows all issued tokens. It fails with `late` if
    /// neither happens in time.
    pub(super) async fn wait_for_token(&self, caller: &Caller, late: Status) -> Result<(), Failure> {
        let users = &self.member.users;
        let Some(token) = caller.token.as_ref().filter(|_| users.enabled()) else { return Ok(()) };
        if let Some(index) = users.tokens.awaits(token)?
            && index > self.member.applied.index()
        {
            let known = async {
                tokio::select! {
                    biased;
                    applied = self.node.wait_applied(index) => applied.map(drop).map_err(|_| status::STOPPED),
                    Ok(()) = self.read(ReadScope::Cluster) => Ok(()),
                }
            };
            // This is rare. The box keeps the future of each call small.
            let known = Box::pin(tokio::time::timeout(self.limits.request_timeout, known));
            known.await.map_err(|_| late)??;
        }
        Ok(())
    }

    /// Determines the caller's identity by these rules.
    fn identify(&self, caller: &Caller, rules: &Rules) -> Result<Option<Identity>, Failure> {
        if !rules.enabled() {
            return Ok(None);
        }
        let users = &self.member.users;
        if let Some(token) = &caller.token {
            return Ok(Some(users.tokens.identity(
                token,
                rules.revision(),
                self.member.authenticator.now(),
            )?));
        }
        let identity =
            |username: &Arc<str>| Identity { username: Arc::clone(username), revision: rules.revision() };
        Ok(caller.certificate_user.as_ref().map(identity))
    }

    /// Names the caller for operators. A caller with invalid credentials has no user.
    pub(super) fn client_name(&self, caller: &Caller) -> ClientName {
        let user = match &caller.token {
            _ if !self.member.users.enabled() => None,
            Some(token) => self.member.users.tokens.username(token, self.member.authenticator.now()),
            None => caller.certificate_user.clone(),
        };
        ClientName { user, address: caller.address }
    }

    /// Refuses calls that the caller may not make, independently of the request.
    pub(super) async fn authorize_method(&self, needs: Needs, caller: &Caller) -> Result<(), Failure> {
        if !self.member.users.enabled() {
            return Ok(());
        }
        match needs {
            Needs::Nothing | Needs::Request => Ok(()),
            Needs::User => self.authorize(caller, |permit| permit.user()).await,
            Needs::Root => self.root(caller).await,
        }
    }

    /// Runs a call, and repeats it if it was refused only because users or roles were changed in the
    /// meantime. A refused call has no effect, so this is safe. A JWT token contains its auth revision and
    /// remains refused, so its user must log in again.
    pub(super) async fn retry_on_stale_auth<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        caller: &Caller,
        raw: Bytes,
        call: impl Fn(Bytes) -> F,
    ) -> Result<T, Failure> {
        loop {
            let outcome = call(raw.clone()).await;
            let is_old = outcome.as_ref().is_err_and(|refusal| *refusal == status::AUTH_OLD_REVISION.into());
            if !is_old || (caller.token.is_some() && !self.member.users.tokens.is_simple()) {
                return outcome;
            }
        }
    }

    /// Checks that the caller has the role root.
    pub(super) async fn root(&self, caller: &Caller) -> Result<(), Failure> {
        self.authorize(caller, |permit| permit.root()).await
    }

    /// Checks the caller's permissions by the current rules.
    pub(super) async fn authorize(
        &self,
        caller: &Caller,
        ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
    ) -> Result<(), Failure> {
        self.authorize_read(caller, ask).await.map(drop)
    }

    /// Checks the caller's permissions for a proposal, and adds the identity to it. They are checked again
    /// when the entry is applied; this check keeps proposals that would be refused out of the log. This
    /// member may lag behind, so it refuses only after a barrier.
    pub(super) async fn authorize_write(
        &self,
        caller: &Caller,
        command: Command,
        ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
    ) -> Result<Command, Failure> {
        let command = caller.command(command);
        let (identity, said) = self.asked(caller, &ask).await?;
        if said.is_ok() {
            return Ok(command.by(identity));
        }
        Box::pin(self.read(ReadScope::Rights)).await?;
        let (identity, said) = self.asked(caller, &ask).await?;
        if said.is_err() {
            // etcd checks the permissions last, so the other refusals take precedence.
            self.member.proposals.admit(&command)?;
            self.member.alarms.admit_entry(&command.entry())?;
        }
        said?;
        Ok(command.by(identity))
    }

    /// Checks the caller's permissions for a read from the current state. After the read they must be
    /// [checked again](ReadRight::recheck).
    pub(super) async fn authorize_read(
        &self,
        caller: &Caller,
        ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
    ) -> Result<ReadRight, Failure> {
        let (identity, said) = self.asked(caller, &ask).await?;
        said?;
        Ok(ReadRight(identity))
    }

    /// Returns the caller's identity and the result of `ask` by the current rules. While authentication is
    /// disabled, this costs only the check of that flag.
    async fn asked(
        &self,
        caller: &Caller,
        ask: &impl Fn(Permit<'_>) -> ::auth::Result<()>,
    ) -> Result<(Option<Identity>, ::auth::Result<()>), Failure> {
        let users = &self.member.users;
        if !users.enabled() {
            return Ok((None, Ok(())));
        }
        self.wait_for_token(caller, status::INVALID_AUTH_TOKEN).await?;
        let rules = users.rules();
        let identity = self.identify(caller, &rules)?;
        let said = ask(Permit::new(&rules, identity.as_ref(), &self.member.lessor));
        Ok((identity, said))
    }
}

/// The permission to read, as checked before the read.
#[derive(Clone)]
pub(super) struct ReadRight(Option<Identity>);

impl ReadRight {
    /// The user of a watch with this permission.
    pub(super) fn watch_user(self, caller: &Caller) -> WatchUser {
        match self.0 {
            Some(identity) => {
                WatchUser { name: Some(identity.username), is_authenticated: true, ..WatchUser::default() }
            }
            None => caller.unauthenticated(),
        }
    }

    /// Checks that the rules have not changed since the permission was checked. Otherwise the data could be
    /// newer than the loss of that permission.
    pub(super) fn recheck(&self, rules: &Rules) -> Result<(), Failure> {
        Ok(rules.check_after_read(self.0.as_ref())?)
    }
}

impl From<::auth::Error> for Failure {
    fn from(error: ::auth::Error) -> Self {
        error.status().map_or_else(|| Self::unknown(error.to_string()), Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_token_header_takes_precedence() {
        let mut headers = HeaderMap::new();
        assert_eq!(token(&headers), None);
        headers.insert("authorization", "Bearer a.1".parse().unwrap());
        assert_eq!(token(&headers).as_deref(), Some("a.1"));
        headers.insert("token", "b.2".parse().unwrap());
        headers.append("token", "c.3".parse().unwrap());
        assert_eq!(token(&headers).as_deref(), Some("b.2"));
    }
}
