//! The outcome of one check of the node. Pure.

use crate::model::conditions::ConditionSpec;

/// A condition without its type.
pub struct Verdict {
    pub status: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Verdict {
    pub fn new(status: bool, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            reason,
            message: message.into(),
        }
    }

    pub fn into_condition(self, type_: &'static str) -> ConditionSpec {
        ConditionSpec {
            type_,
            status: self.status,
            reason: self.reason,
            message: self.message,
        }
    }
}
