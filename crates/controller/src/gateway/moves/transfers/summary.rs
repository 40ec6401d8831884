//! Adds up the results of a move's transfers for `status.lifecycle.lastTransfer`. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use ovn_chassis_api::{TransferFailure, TransferProblem, TransferResult, TransferSummary};

use super::pass::Outcome;
use super::routes::Route;
use crate::gateway::cloud::Cloud;

/// The summary of the current move, or of the previous one until this one has a result.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub status: Option<TransferSummary>,
}

impl Summary {
    /// Lets a new leader continue with the `stored` summary.
    pub fn restore(&mut self, stored: Option<&TransferSummary>) {
        if self.status.is_none() {
            self.status = stored.cloned();
        }
    }

    /// Counts a batch by its `second` copy, which sees all connections again. If that was cut
    /// short, the `first` may have seen more.
    pub fn add_counts(
        &mut self,
        cloud: &impl Cloud,
        first: Option<&TransferResult>,
        second: &Outcome,
    ) {
        let mut counted = &second.result;
        if counted.missed.is_none() {
            self.add_incomplete(second.routers);
            let larger = first.filter(|first| first.transferred > counted.transferred);
            counted = larger.unwrap_or(counted);
        }

        let summary = self.current();
        summary.transferred += i64::from(counted.transferred.max(0));
        summary.missed += i64::from(counted.missed.unwrap_or(0).max(0));
        self.add_problem(cloud, &second.route, second.result.problem);
    }

    pub fn add_incomplete(&mut self, routers: usize) {
        self.current().incomplete_routers += routers as i64;
    }

    /// Records the first occurrence of a problem.
    pub fn add_problem(
        &mut self,
        cloud: &impl Cloud,
        route: &Route,
        problem: Option<TransferProblem>,
    ) {
        let Some(reason) = problem else {
            return;
        };
        let failures = &mut self.current().failures;
        if failures.iter().all(|known| known.reason != reason) {
            failures.push(TransferFailure {
                reason,
                source: cloud.display_name(&route.source),
                destination: cloud.display_name(&route.destination),
            });
        }
    }

    pub fn complete(&mut self, now: Timestamp) {
        if let Some(summary) = &mut self.status {
            // The API stores whole seconds.
            let time = Timestamp::from_second(now.as_second()).unwrap_or(now);
            summary.completion_time.get_or_insert(Time(time));
        }
    }

    fn current(&mut self) -> &mut TransferSummary {
        self.status.take_if(|earlier| earlier.is_complete());
        self.status.get_or_insert_default()
    }
}
