//! Timeouts, retries and error classification for API requests.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use k8s_openapi::jiff::Timestamp;

/// Default timeout of a request. kube has none.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest delay between two attempts.
pub const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Exponential backoff up to [`MAX_BACKOFF`], with unlimited attempts.
pub const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(MIN_BACKOFF)
    .with_max_delay(MAX_BACKOFF)
    .without_max_times();

pub type Result<T, E = KubeError> = std::result::Result<T, E>;

/// A failed API request. `what` is the verb and the object, such as `get Pod default/a`.
#[derive(Debug, thiserror::Error)]
pub enum KubeError {
    #[error("cannot load the client configuration from KUBECONFIG or the pod's ServiceAccount")]
    Config(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("{what}: the API server did not respond within {} s", after.as_secs())]
    Timeout { what: String, after: Duration },
    #[error("{what}: not found")]
    NotFound { what: String },
    #[error("{what}: already exists")]
    AlreadyExists { what: String },
    #[error("{what}: the object has been modified")]
    Conflict { what: String },
    /// Status 401 or 403, or an admission webhook that denies the request or cannot be called.
    #[error("{what}: not allowed: {message}")]
    Forbidden { what: String, message: String },
    /// Status 403 with the cause `NamespaceTerminating`: the namespace accepts no new objects.
    #[error("{what}: not allowed: {message}")]
    NamespaceTerminating { what: String, message: String },
    /// Status 400, 413 or 422.
    #[error("{what}: rejected: {message}")]
    Invalid { what: String, message: String },
    /// Any other error status.
    #[error("{what}: the API server returned {code}: {message}")]
    Status {
        what: String,
        code: u16,
        message: String,
    },
    #[error("{what}: cannot reach the API server")]
    Unreachable {
        what: String,
        source: Box<kube::Error>,
    },
    #[error("{what}: not sent because this process is not the leader")]
    NotLeader { what: String },
}

impl KubeError {
    /// Whether the error is transient, so that the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::Conflict { .. } | Self::Unreachable { .. } => true,
            Self::Status { code, .. } => *code == 429 || *code >= 500,
            _ => false,
        }
    }

    /// Whether authorization, admission or validation rejected the request.
    pub fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Forbidden { .. } | Self::NamespaceTerminating { .. } | Self::Invalid { .. }
        )
    }

    /// Whether retries will keep failing until an administrator intervenes.
    pub fn needs_administrator(&self) -> bool {
        self.is_rejection() || matches!(self, Self::AlreadyExists { .. })
    }

    /// Whether the object was modified or deleted since it was read.
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::NotFound { .. })
    }

    /// Whether there was no response in time, as when an admission webhook hangs.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. })
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    fn from_kube(what: String, error: kube::Error) -> Self {
        let kube::Error::Api(status) = error else {
            let source = Box::new(error);
            return Self::Unreachable { what, source };
        };

        // Certificate expiry errors include the time of the request. Strip it, so that repeating
        // the request yields the same message.
        let message = match status.message.split_once(": current time ") {
            Some((message, _)) => message.to_owned(),
            None => status.message.clone(),
        };

        let is_namespace_terminating = status
            .details
            .iter()
            .flat_map(|details| &details.causes)
            .any(|cause| cause.reason == "NamespaceTerminating");

        match (status.code, status.reason.as_str()) {
            (400 | 413 | 422, _) => Self::Invalid { what, message },
            // A webhook chooses the status of its denial, and one that is unavailable causes a
            // generic internal error. Only the message identifies them.
            _ if message.contains(" webhook \"") => Self::Forbidden { what, message },
            (404, _) => Self::NotFound { what },
            (409, "AlreadyExists") => Self::AlreadyExists { what },
            (409, _) => Self::Conflict { what },
            (403, _) if is_namespace_terminating => Self::NamespaceTerminating { what, message },
            (401 | 403, _) => Self::Forbidden { what, message },
            (code, _) => Self::Status {
                what,
                code,
                message,
            },
        }
    }
}

/// Awaits a request for at most [`REQUEST_TIMEOUT`]. `what` describes it in errors.
pub async fn call<T>(
    what: impl Into<String>,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T> {
    call_with_timeout(REQUEST_TIMEOUT, what, request).await
}

/// Like [`call`], with a custom timeout.
pub async fn call_with_timeout<T>(
    timeout: Duration,
    what: impl Into<String>,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T> {
    match tokio::time::timeout(timeout, request).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(KubeError::from_kube(what.into(), error)),
        Err(_) => Err(KubeError::Timeout {
            what: what.into(),
            after: timeout,
        }),
    }
}

/// Retries a request with [`BACKOFF`] until it succeeds or fails permanently.
pub async fn with_retries<T, F>(request: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    request
        .retry(BACKOFF)
        .when(KubeError::is_retryable)
        .notify(|error, _| {
            tracing::warn!(
                error = error as &dyn std::error::Error,
                "request failed; retrying"
            );
        })
        .await
}

/// Returns the wall-clock time, for timestamps in objects.
pub fn now() -> Timestamp {
    Timestamp::now()
}

#[cfg(test)]
mod tests {
    use kube::core::Status;
    use rstest::rstest;

    use super::*;

    const DENIED: &str = r#"admission webhook "a.example" denied the request: no"#;

    #[rstest]
    #[case(
        500,
        r#"Internal error occurred: failed calling webhook "a.example": EOF"#,
        true
    )]
    #[case(500, DENIED, true)]
    #[case(429, DENIED, true)]
    #[case(409, DENIED, true)]
    #[case(404, DENIED, true)]
    #[case(404, r#"nodes "webhook" not found"#, false)]
    #[case(500, "etcdserver: leader changed", false)]
    fn webhook_rejects_with_any_status(
        #[case] code: u16,
        #[case] message: &str,
        #[case] is_rejection: bool,
    ) {
        let status = Status::failure(message, "").with_code(code);
        let error = KubeError::from_kube("create".into(), kube::Error::Api(status.boxed()));
        assert_eq!(error.is_rejection(), is_rejection, "{error}");
    }
}
