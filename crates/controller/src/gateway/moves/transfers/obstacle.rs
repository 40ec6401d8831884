//! Blocks a move that would lose connections, and decides when it tries again. Pure.

use std::time::{Duration, Instant};

use ovn_chassis_api::lists::format_count;
use ovn_chassis_api::{TransferFailure, TransferProblem};

use super::batch::Loss;
use super::pass::read_endpoints;
use super::routes::Route;
use crate::gateway::cloud::Cloud;

/// The delay doubles with each attempt that copies, because that may leave entries behind.
const FIRST_DELAY: Duration = Duration::from_secs(15);
const MAX_DELAY: Duration = Duration::from_secs(4 * 60);

/// The loss for which a move was last blocked.
#[derive(Clone, Debug)]
pub struct Obstacle {
    loss: Loss,
    /// What the gateways' own check showed at that time.
    checked: Option<TransferProblem>,
    since: Instant,
    delay: Duration,
}

impl Obstacle {
    /// `earlier` is the obstacle of the previous attempt, if that was blocked too.
    pub fn new(cloud: &impl Cloud, loss: Loss, earlier: Option<&Self>, now: Instant) -> Self {
        let checked = read_endpoints(cloud, &loss.route).err();
        let earlier = earlier.filter(|_| checked.is_none());
        Self {
            checked,
            loss,
            since: now,
            delay: earlier.map_or(FIRST_DELAY, |earlier| MAX_DELAY.min(earlier.delay * 2)),
        }
    }

    pub fn route(&self) -> &Route {
        &self.loss.route
    }

    /// Whether the next attempt is not due yet. It is as soon as the check has another result.
    pub fn persists(&self, cloud: &impl Cloud, now: Instant) -> bool {
        now < self.since + self.delay && read_endpoints(cloud, self.route()).err() == self.checked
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
