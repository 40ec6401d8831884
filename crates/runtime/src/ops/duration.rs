//! The syntax of every duration on a command line.

use std::ops::RangeInclusive;
use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;

/// Why the value of a flag is not a valid duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("expected a duration such as 90s, 5m or 1h30m")]
    Syntax,
    #[error("expected whole seconds from {} to {}", .0.start(), .0.end())]
    OutOfRange(RangeInclusive<u32>),
}

/// Parses `90s`, `5m`, `1h30m` or a number of seconds.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    if let Ok(seconds) = text.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    let duration = text.parse::<SignedDuration>().and_then(Duration::try_from);
    duration.map_err(|_| DurationError::Syntax)
}

/// Returns a parser for a duration of whole seconds in `range`.
pub fn seconds_in(
    range: RangeInclusive<u32>,
) -> impl Fn(&str) -> Result<u32, DurationError> + Clone {
    move |text| {
        let duration = parse_duration(text)?;
        let seconds = u32::try_from(duration.as_secs()).ok();
        seconds
            .filter(|seconds| range.contains(seconds) && duration.subsec_nanos() == 0)
            .ok_or_else(|| DurationError::OutOfRange(range.clone()))
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("300", Ok(300))]
    #[case("5m\r", Ok(300))]
    #[case("1h", Ok(3600))]
    #[case("0", Err(DurationError::OutOfRange(1..=3600)))]
    #[case("1h1s", Err(DurationError::OutOfRange(1..=3600)))]
    #[case("1.5s", Err(DurationError::OutOfRange(1..=3600)))]
    #[case("soon", Err(DurationError::Syntax))]
    fn parses_seconds(#[case] text: &str, #[case] expected: Result<u32, DurationError>) {
        assert_eq!(seconds_in(1..=3600)(text), expected);
    }
}
