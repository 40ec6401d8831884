//! Blocks a move that would lose connections, and decides when it tries again. Pure.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBuilder};
use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::{TransferFailure, TransferProblem};

use super::batch::Loss;
use super::pass::read_endpoints;
use super::routes::Route;
use crate::gateway::cloud::Cloud;

/// The delay doubles with each attempt that copies, because that may leave entries behind.
const RETRY_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(15))
    .with_max_delay(Duration::from_secs(4 * 60))
    .without_max_times();

/// The loss for which a move was last blocked.
#[derive(Clone, Debug)]
pub struct Obstacle {
    loss: Loss,
    /// What the gateways' own check showed at that time.
    checked: Option<TransferProblem>,
    /// How many attempts that copy were blocked before this one.
    retries: usize,
    retry_at: Instant,
}

impl Obstacle {
    /// `earlier` is the obstacle of the previous attempt, if that was blocked too.
    pub fn new(cloud: &impl Cloud, loss: Loss, earlier: Option<&Self>, now: Instant) -> Self {
        let checked = read_endpoints(cloud, &loss.route).err();
        let earlier = earlier.filter(|_| checked.is_none());
        let retries = earlier.map_or(0, |earlier| earlier.retries + 1);
        Self {
            checked,
            loss,
            retries,
            retry_at: now + RETRY_BACKOFF.build().nth(retries).unwrap_or_default(),
        }
    }

    pub fn route(&self) -> &Route {
        &self.loss.route
    }

    /// Whether the next attempt is not due yet. It is as soon as the check has another result.
    pub fn persists(&self, cloud: &impl Cloud, now: Instant) -> bool {
        now < self.retry_at && read_endpoints(cloud, self.route()).err() == self.checked
    }

    pub fn describe(&self, cloud: &impl Cloud) -> String {
        let connections = match self.loss.connections {
            Some(count) => format_count(count.unsigned_abs() as usize, "connection"),
            None => "their connections".to_owned(),
        };
        let failure = TransferFailure {
            reason: self.loss.problem,
            source: cloud.display_name(&self.route().source),
            destination: cloud.display_name(&self.route().destination),
        };
        format!(
            "{connections} cannot be copied; {}",
            failure.describe_options()
        )
    }
}
