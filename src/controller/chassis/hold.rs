//! Words the holds of the disruption budget for `spec.hold`. Pure.

use super::budget::Hold;
use crate::api::{HoldReason, MAX_LISTED_PORTS, RoleHold};
use crate::controller::gateway::successors::format_waiting;
use crate::model::lists::{format_count, format_name_list};
use crate::model::names::ALLOW_LEAVING_ANNOTATION;

/// Explains why a node keeps a role whose label was removed.
pub fn explain_hold(hold: &Hold) -> RoleHold {
    let (reason, message, ports) = match hold {
        Hold::LastGateway(ports) => {
            let problem = if ports.is_empty() {
                "whether ports would be left without a gateway is not known until both databases \
                 can be read"
                    .to_owned()
            } else {
                let number = format_count(ports.len(), "port");
                format!(
                    "{number} would be left without a gateway: {}",
                    format_name_list(ports)
                )
            };
            let message = format!(
                "{problem}; add a gateway to them, or set spec.drain.lastGateway to Proceed"
            );
            (HoldReason::LastGateway, message, &ports[..])
        }
        Hold::Successors(ports, successors) => {
            let waiting = format_waiting(ports, successors);
            let message = format!("waiting until other chassis have taken over {waiting}");
            (HoldReason::SuccessorBusy, message, &ports[..])
        }
        Hold::SelectorChanged { workloads, command } => {
            let message = format!(
                "spec.nodeSelector was changed and no longer selects this node, which stays \
                 because it hosts {workloads}. Correct the selector or label the node. To \
                 disconnect the workloads of all such nodes instead, run: {command}"
            );
            (HoldReason::SelectorChanged, message, &[][..])
        }
        Hold::DisruptionBudgetExceeded => {
            let message = format!(
                "more than a quarter of the nodes would leave within an hour, which looks like a \
                 mistake, so this node stays. If it is intended, set how many may leave, including \
                 those that already left: \
                 kubectl annotate ovnchassis NAME {ALLOW_LEAVING_ANNOTATION}=N"
            );
            (HoldReason::DisruptionBudgetExceeded, message, &[][..])
        }
    };
    RoleHold {
        reason,
        message,
        ports: ports.iter().take(MAX_LISTED_PORTS).cloned().collect(),
    }
}
