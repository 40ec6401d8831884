//! Database server addresses, in the syntax of the active connection methods of ovsdb(7):
//! `ssl:10.0.0.1:6641,tcp:[fd00::1]:6641,unix:/run/db.sock`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Deref;
use std::path::PathBuf;
use std::str::FromStr;

use rustls::pki_types::ServerName;
use thiserror::Error;

use super::value::excerpt;

/// The error returned when parsing an [`Endpoint`] or [`Endpoints`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ParseEndpointError {
    #[error("no database address; expected a list such as `ssl:10.0.0.1:6641,ssl:10.0.0.2:6641`")]
    EmptyList,
    #[error("the list of addresses has an empty element; remove the extra comma")]
    EmptyElement,
    #[error("address `{address}` {reason}")]
    InvalidAddress {
        address: String,
        reason: AddressError,
    },
}

/// Why a single address is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddressError {
    #[error("must start with `ssl:`, `tcp:` or `unix:`")]
    UnknownScheme,
    #[error("is a listening address; expected `ssl:HOST:PORT` or `tcp:HOST:PORT`")]
    PassiveScheme,
    #[error("has no path; expected `unix:/run/openvswitch/db.sock`")]
    MissingPath,
    #[error("has no port; expected `ssl:HOST:PORT` or `tcp:HOST:PORT`")]
    MissingPort,
    #[error("has an IPv6 address without brackets; expected `ssl:[fd00::1]:6641`")]
    MissingBrackets,
    #[error("has host `{0}`, which is neither an IP address nor a DNS name")]
    InvalidHost(String),
    #[error("has invalid port `{0}`; expected 1 to 65535")]
    InvalidPort(String),
}

/// The address of a server. A host is an IP address, or a name that is resolved on each connect.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Endpoint {
    Unix(PathBuf),
    Tcp { host: String, port: u16 },
    Ssl { host: String, port: u16 },
}

impl Endpoint {
    /// Returns the DNS name or IP address (without brackets), or `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Unix(_) => None,
            Self::Tcp { host, .. } | Self::Ssl { host, .. } => Some(host),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, host, port) = match self {
            Self::Unix(path) => return write!(f, "unix:{}", path.display()),
            Self::Tcp { host, port } => ("tcp", host, port),
            Self::Ssl { host, port } => ("ssl", host, port),
        };
        // Only an IPv6 address has colons.
        if host.contains(':') {
            write!(f, "{scheme}:[{host}]:{port}")
        } else {
            write!(f, "{scheme}:{host}:{port}")
        }
    }
}

impl FromStr for Endpoint {
    type Err = ParseEndpointError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_address(text).map_err(|reason| ParseEndpointError::InvalidAddress {
            address: excerpt(text),
            reason,
        })
    }
}

fn parse_address(text: &str) -> Result<Endpoint, AddressError> {
    let (scheme, rest) = text.split_once(':').ok_or(AddressError::UnknownScheme)?;
    match scheme {
        "unix" if rest.is_empty() || rest.contains('\0') => Err(AddressError::MissingPath),
        "unix" => Ok(Endpoint::Unix(PathBuf::from(rest))),
        "tcp" => parse_host_port(rest).map(|(host, port)| Endpoint::Tcp { host, port }),
        "ssl" => parse_host_port(rest).map(|(host, port)| Endpoint::Ssl { host, port }),
        "ptcp" | "pssl" | "punix" => Err(AddressError::PassiveScheme),
        _ => Err(AddressError::UnknownScheme),
    }
}

/// Parses `HOST:PORT` or `[IPV6]:PORT`.
fn parse_host_port(text: &str) -> Result<(String, u16), AddressError> {
    if let Some(bracketed) = text.strip_prefix('[') {
        let (host, rest) = bracketed
            .split_once(']')
            .ok_or_else(|| invalid_host(text))?;
        let address: Ipv6Addr = host.parse().map_err(|_| invalid_host(host))?;
        let port = rest.strip_prefix(':').ok_or(AddressError::MissingPort)?;
        return Ok((address.to_string(), parse_port(port)?));
    }

    let (host, port) = text.rsplit_once(':').ok_or(AddressError::MissingPort)?;
    if host.contains(':') {
        return Err(AddressError::MissingBrackets);
    }
    ServerName::try_from(host).map_err(|_| invalid_host(host))?;
    Ok((host.to_owned(), parse_port(port)?))
}

fn parse_port(text: &str) -> Result<u16, AddressError> {
    match text.parse() {
        Ok(port @ 1..) if !text.starts_with('+') => Ok(port),
        _ => Err(AddressError::InvalidPort(excerpt(text))),
    }
}

fn invalid_host(host: &str) -> AddressError {
    AddressError::InvalidHost(excerpt(host))
}

/// The servers of one database: an ordered, non-empty list without duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints(Vec<Endpoint>);

impl Endpoints {
    /// Replaces each endpoint by one per host that `hosts` returns for it, keeping scheme and port.
    /// Returns `None` if no endpoint is left.
    pub fn replace_hosts(&self, hosts: impl Fn(&str) -> Vec<String>) -> Option<Self> {
        let mut endpoints = Vec::new();
        for endpoint in &self.0 {
            let Some(old_host) = endpoint.host() else {
                endpoints.push(endpoint.clone());
                continue;
            };
            for new_host in hosts(old_host) {
                let mut endpoint = endpoint.clone();
                if let Endpoint::Tcp { host, .. } | Endpoint::Ssl { host, .. } = &mut endpoint {
                    *host = new_host;
                }
                if !endpoints.contains(&endpoint) {
                    endpoints.push(endpoint);
                }
            }
        }
        (!endpoints.is_empty()).then_some(Self(endpoints))
    }

    /// Returns the hosts that are not IP addresses.
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        self.iter()
            .filter_map(Endpoint::host)
            .filter(|host| host.parse::<IpAddr>().is_err())
    }
}

impl From<Endpoint> for Endpoints {
    fn from(endpoint: Endpoint) -> Self {
        Self(vec![endpoint])
    }
}

impl Deref for Endpoints {
    type Target = [Endpoint];

    fn deref(&self) -> &[Endpoint] {
        &self.0
    }
}

impl FromStr for Endpoints {
    type Err = ParseEndpointError;

    fn from_str(list: &str) -> Result<Self, Self::Err> {
        if list.trim().is_empty() {
            return Err(ParseEndpointError::EmptyList);
        }

        let mut endpoints = Vec::new();
        for element in list.split(',').map(str::trim) {
            if element.is_empty() {
                return Err(ParseEndpointError::EmptyElement);
            }
            let endpoint = element.parse()?;
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        Ok(Self(endpoints))
    }
}

impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.iter().map(Endpoint::to_string).collect();
        f.write_str(&addresses.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_address_list() {
        let list = "ssl:10.0.0.1:6641, tcp:[fd00::1]:6641,unix:/run/openvswitch/db.sock,\
                    ssl:nb-0.ovn.svc:6641";
        let endpoints: Endpoints = list.parse().unwrap();
        assert_eq!(endpoints.to_string(), list.replace(' ', ""));
        assert_eq!(endpoints.len(), 4);
        let duplicates: Endpoints = "tcp:1.2.3.4:1,tcp:1.2.3.4:1".parse().unwrap();
        assert_eq!(duplicates.len(), 1);
    }

    #[test]
    fn rejects_invalid_addresses() {
        for (invalid, expected) in [
            ("", "no database address"),
            (" ", "no database address"),
            ("tcp:1.2.3.4:1,,tcp:1.2.3.5:1", "extra comma"),
            ("10.0.0.1:6641", "must start with"),
            ("10.0.0.1", "must start with"),
            ("pssl:6641", "listening address"),
            ("ssl:10.0.0.1", "no port"),
            ("ssl:[fd00::1]", "no port"),
            ("ssl:10.0.0.1:0", "invalid port `0`"),
            ("ssl:10.0.0.1:70000", "invalid port `70000`"),
            ("ssl:10.0.0.1:+1", "invalid port `+1`"),
            ("ssl:fd00::1:6641", "without brackets"),
            (
                "ssl:[10.0.0.1]:6641",
                "neither an IP address nor a DNS name",
            ),
            (
                "ssl:10.0.0.256:6641",
                "neither an IP address nor a DNS name",
            ),
            ("tcp:a b:6641", "neither an IP address nor a DNS name"),
            ("tcp::6641", "neither an IP address nor a DNS name"),
            ("unix:", "no path"),
        ] {
            let message = invalid.parse::<Endpoints>().unwrap_err().to_string();
            assert!(message.contains(expected), "`{invalid}`: {message}");
        }
    }

    proptest! {
        #[test]
        fn display_round_trips(text in "(ssl:|tcp:|unix:|)[a-z0-9\\[\\]:.,/ -]{0,60}") {
            match text.parse::<Endpoints>() {
                Ok(endpoints) => prop_assert_eq!(endpoints.to_string().parse(), Ok(endpoints)),
                Err(error) => prop_assert!(!error.to_string().is_empty()),
            }
        }
    }
}
