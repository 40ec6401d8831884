//! Leader election by a Lease.
//!
//! A candidate takes a lease over when it has not changed for its whole duration by the candidate's own clock, so clocks
//! need not agree. The holder trusts its claim for two thirds of the duration, counted from *before* the renewal was sent:
//! without an API server it stops all work at least a third of the duration before another process may start. [`Claim::check`] stands before each write.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use tokio::sync::watch;

use super::call::{ClusterError, Result, call_within, now};

/// Which lease, and who asks.
#[derive(Clone, Debug)]
pub struct LeaseSettings {
    pub namespace: String,
    pub name: String,
    pub identity: String,
    pub duration: Duration,
}

impl LeaseSettings {
    /// How long a renewal counts for the holder itself.
    fn own_trust(&self) -> Duration {
        self.duration * 2 / 3
    }

    fn retry(&self) -> Duration {
        (self.duration / 8).clamp(Duration::from_millis(100), Duration::from_secs(2))
    }

    /// Whether the lease names this process as its holder.
    fn is_held(&self, lease: &Lease) -> bool {
        lease
            .spec
            .as_ref()
            .is_some_and(|spec| spec.holder_identity.as_ref() == Some(&self.identity))
    }

    fn what(&self, verb: &str) -> String {
        format!("{verb} Lease {}/{}", self.namespace, self.name)
    }
}

/// Proof of leadership, with an end. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Claim {
    until: Arc<watch::Sender<Option<Instant>>>,
}

impl Claim {
    fn set(&self, until: Option<Instant>) {
        self.until.send_replace(until);
    }

    /// Whether the claim still stands.
    pub fn is_held(&self) -> bool {
        self.until
            .borrow()
            .is_some_and(|until| Instant::now() < until)
    }

    /// Refuses a write without a claim.
    pub fn check(&self, what: &str) -> Result<(), ClusterError> {
        if self.is_held() {
            Ok(())
        } else {
            Err(ClusterError::NotLeading {
                what: what.to_owned(),
            })
        }
    }

    /// Returns once the claim is won.
    pub async fn won(&self) {
        // The sender lives as long as self.
        let _ = self.until.subscribe().wait_for(Option::is_some).await;
    }
}

/// Waits for the lease, holds it, and returns only when it is lost.
pub async fn lead(client: Client, settings: LeaseSettings, claim: Claim) -> anyhow::Error {
    let api: Api<Lease> = Api::namespaced(client, &settings.namespace);
    let mut seen = Seen {
        version: None,
        since: Instant::now(),
    };
    let mut written = None;
    let mut trusted_until = None;
    let mut reported = String::new();
    loop {
        let asked = Instant::now();
        // The lease as we wrote it last is not read again, unless somebody else has written it since.
        let known = written.take();
        let is_known = known.is_some();
        match try_claim(&api, &settings, known, &mut seen).await {
            Ok(lease) if settings.is_held(&lease) => {
                if trusted_until.is_none() {
                    tracing::info!(lease = %settings.name, identity = %settings.identity, "this process leads");
                }
                written = Some(lease);
                trusted_until = Some(asked + settings.own_trust());
                claim.set(trusted_until);
            }
            Ok(lease) => {
                let holder = lease
                    .spec
                    .and_then(|spec| spec.holder_identity)
                    .unwrap_or_default();
                if trusted_until.is_some() {
                    claim.set(None);
                    return anyhow!("the lease {} is held by {holder:?} now", settings.name);
                }
                if reported != holder {
                    tracing::info!(lease = %settings.name, %holder, "another process leads; standing by");
                    reported = holder;
                }
            }
            Err(ClusterError::Conflict { .. } | ClusterError::NotFound { .. }) if is_known => {
                continue;
            }
            Err(error)
                if trusted_until
                    .is_some_and(|until| Instant::now() + settings.retry() >= until) =>
            {
                claim.set(None);
                let lost = format!(
                    "the lease {} could not be renewed in time and is given up",
                    settings.name
                );
                return anyhow::Error::new(error).context(lost);
            }
            Err(error) => tracing::warn!(%error, "cannot claim or renew the lease; trying again"),
        }
        tokio::time::sleep(settings.retry()).await;
    }
}

/// Lets go of the lease, so that a standby need not wait for it to lapse. Call it when all work has stopped.
pub async fn release(client: Client, settings: &LeaseSettings, claim: &Claim) {
    if !claim.is_held() {
        return;
    }
    claim.set(None);
    let api: Api<Lease> = Api::namespaced(client, &settings.namespace);
    let (deadline, params) = (Duration::from_secs(2), PostParams::default());
    let released = async {
        let mut lease =
            call_within(deadline, settings.what("get"), api.get(&settings.name)).await?;
        if settings.is_held(&lease) {
            lease.spec.get_or_insert_default().holder_identity = None;
            let write = api.replace(&settings.name, &params, &lease);
            call_within(deadline, settings.what("release"), write).await?;
        }
        Ok(())
    };
    if let Err::<(), ClusterError>(error) = released.await {
        tracing::warn!(%error, "cannot release the lease; it expires by itself");
    }
}

/// Which version of the lease was seen last, and since when it is there.
struct Seen {
    version: Option<String>,
    since: Instant,
}

/// Claims or renews the lease, unless another process holds it. Returns it as it is now. `known` is the lease as we wrote it
/// last: it saves a read.
async fn try_claim(
    api: &Api<Lease>,
    settings: &LeaseSettings,
    known: Option<Lease>,
    seen: &mut Seen,
) -> Result<Lease> {
    let (deadline, params) = (settings.own_trust() / 3, PostParams::default());
    let found = match known {
        Some(lease) => Some(lease),
        None => call_within(deadline, settings.what("get"), api.get_opt(&settings.name)).await?,
    };
    let Some(mut lease) = found else {
        let metadata = ObjectMeta {
            name: Some(settings.name.clone()),
            ..ObjectMeta::default()
        };
        let lease = Lease {
            metadata,
            spec: Some(claimed(settings, LeaseSpec::default())),
        };
        return call_within(
            deadline,
            settings.what("create"),
            api.create(&params, &lease),
        )
        .await;
    };
    if seen.version != lease.metadata.resource_version {
        *seen = Seen {
            version: lease.metadata.resource_version.clone(),
            since: Instant::now(),
        };
    }
    let spec = lease.spec.clone().unwrap_or_default();
    let is_free = spec
        .holder_identity
        .as_deref()
        .unwrap_or_default()
        .is_empty();
    let lasts = spec
        .lease_duration_seconds
        .and_then(|seconds| u64::try_from(seconds).ok())
        .unwrap_or(15);
    if !is_free && !settings.is_held(&lease) && seen.since.elapsed() < Duration::from_secs(lasts) {
        return Ok(lease);
    }
    lease.spec = Some(claimed(settings, spec));
    call_within(
        deadline,
        settings.what("claim"),
        api.replace(&settings.name, &params, &lease),
    )
    .await
}

/// What the lease says once it is ours.
fn claimed(settings: &LeaseSettings, before: LeaseSpec) -> LeaseSpec {
    let time = MicroTime(now());
    let was_ours = before.holder_identity.as_ref() == Some(&settings.identity);
    LeaseSpec {
        holder_identity: Some(settings.identity.clone()),
        lease_duration_seconds: i32::try_from(settings.duration.as_secs()).ok(),
        acquire_time: before
            .acquire_time
            .filter(|_| was_ours)
            .or_else(|| Some(time.clone())),
        renew_time: Some(time),
        lease_transitions: Some(
            before
                .lease_transitions
                .unwrap_or(0)
                .saturating_add(i32::from(!was_ours)),
        ),
        ..LeaseSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_ends_by_itself_and_refuses_writes_after_that() {
        let claim = Claim::default();
        assert!(claim.check("patch Node a").is_err());
        claim.set(Some(Instant::now() + Duration::from_secs(60)));
        assert!(claim.check("patch Node a").is_ok());
        claim.set(Some(Instant::now()));
        let error = claim.check("patch Node a").unwrap_err();
        assert_eq!(
            error.to_string(),
            "patch Node a: not sent, because this process does not lead (any more)"
        );
    }

    #[test]
    fn the_holder_trusts_its_claim_for_less_than_others_wait() {
        let settings = LeaseSettings {
            namespace: "ns".into(),
            name: "l".into(),
            identity: "a".into(),
            duration: Duration::from_secs(15),
        };
        assert!(settings.own_trust() + settings.retry() < settings.duration);
    }
}
