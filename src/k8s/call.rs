//! One call to the API server, with a deadline and an error that names the object.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use k8s_openapi::jiff::Timestamp;

/// Longest time one call may take. kube itself waits for ever.
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// The pauses between attempts: they double up to [`LONGEST_PAUSE`].
pub const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(FIRST_PAUSE)
    .with_max_delay(LONGEST_PAUSE)
    .without_max_times();
const FIRST_PAUSE: Duration = Duration::from_millis(100);
pub const LONGEST_PAUSE: Duration = Duration::from_secs(5);

pub type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// Why a call failed. `what` is the verb and the object.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("cannot find out how to reach the API server (KUBECONFIG or a pod's service account)")]
    Config(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("{what}: no answer from the API server within {} s", after.as_secs())]
    Timeout { what: String, after: Duration },
    #[error("{what}: it does not exist")]
    NotFound { what: String },
    #[error("{what}: it exists already")]
    AlreadyExists { what: String },
    #[error("{what}: it changed meanwhile")]
    Conflict { what: String },
    #[error("{what}: not allowed: {message}")]
    Forbidden { what: String, message: String },
    #[error("{what}: refused: {message}")]
    Invalid { what: String, message: String },
    #[error("{what}: the API server answered {code}: {message}")]
    Status {
        what: String,
        code: u16,
        message: String,
    },
    #[error("{what}: cannot talk to the API server")]
    Unreachable {
        what: String,
        source: Box<kube::Error>,
    },
    #[error("{what}: not sent, because this process does not lead (any more)")]
    NotLeading { what: String },
}

impl ClusterError {
    /// Whether the same call may succeed later without anybody changing anything.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::Conflict { .. } | Self::Unreachable { .. } => true,
            Self::Status { code, .. } => *code == 429 || *code >= 500,
            _ => false,
        }
    }

    /// Whether the API server does not take it, and somebody has to change something.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Forbidden { .. } | Self::Invalid { .. })
    }

    /// Whether another attempt is useless until an administrator changes something.
    pub fn needs_administrator(&self) -> bool {
        self.is_refusal() || matches!(self, Self::AlreadyExists { .. })
    }

    /// Whether the object was changed or deleted since it was read.
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::NotFound { .. })
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// Wraps kube's error.
    fn from_kube(what: String, error: kube::Error) -> Self {
        let status = match error {
            kube::Error::Api(status) => status,
            other => {
                return Self::Unreachable {
                    what,
                    source: Box::new(other),
                };
            }
        };
        // What expired is said with the time of the request: the same refusal must read the same.
        let message = status
            .message
            .split(": current time ")
            .next()
            .unwrap_or_default()
            .to_owned();
        match (status.code, status.reason.as_str()) {
            (404, _) => Self::NotFound { what },
            (409, "AlreadyExists") => Self::AlreadyExists { what },
            (409, _) => Self::Conflict { what },
            (401 | 403, _) => Self::Forbidden { what, message },
            // A webhook that is down answers nobody: somebody has to mend or remove it.
            (500, _) if message.contains("failed calling webhook") => {
                Self::Forbidden { what, message }
            }
            (400 | 413 | 422, _) => Self::Invalid { what, message },
            (code, _) => Self::Status {
                what,
                code,
                message,
            },
        }
    }
}

/// Waits for one call, at most [`CALL_DEADLINE`].
pub async fn call<T>(
    what: impl Into<String>,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T> {
    call_within(CALL_DEADLINE, what, request).await
}

/// Waits for one call, at most `deadline`.
pub async fn call_within<T>(
    deadline: Duration,
    what: impl Into<String>,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T> {
    match tokio::time::timeout(deadline, request).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(ClusterError::from_kube(what.into(), error)),
        Err(_) => Err(ClusterError::Timeout {
            what: what.into(),
            after: deadline,
        }),
    }
}

/// Repeats a call for as long as that may help.
pub async fn retried<T, F: Future<Output = Result<T>>>(call: impl FnMut() -> F) -> Result<T> {
    let warn = |error: &ClusterError, _| {
        tracing::warn!(error = error as &dyn std::error::Error, "trying again")
    };
    call.retry(BACKOFF)
        .when(ClusterError::is_retryable)
        .notify(warn)
        .await
}

/// The wall clock, for timestamps in objects.
pub fn now() -> Timestamp {
    Timestamp::now()
}
