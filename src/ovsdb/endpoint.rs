//! Addresses of database servers in the syntax of the OVS tools: `ssl:10.0.0.1:6641,tcp:[fd00::1]:6641,unix:/run/db.sock`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Deref;
use std::path::PathBuf;
use std::str::FromStr;

use rustls::pki_types::ServerName;

use super::value::{ValueError, excerpt};

/// Where a server listens. A host is an IP address, or a name that is looked up at each connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Endpoint {
    Unix(PathBuf),
    Tcp { host: String, port: u16 },
    Ssl { host: String, port: u16 },
}

impl Endpoint {
    /// The DNS name or IP address (without brackets). None for a Unix socket.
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
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let wrong = |what: &str| ValueError::new(format!("address `{}` {what}", excerpt(text)));
        let (scheme, rest) = text.split_once(':').unwrap_or(("", text));
        match scheme {
            "unix" if rest.is_empty() || rest.contains('\0') => Err(wrong(
                "has no path; expected `unix:/run/openvswitch/db.sock`",
            )),
            "unix" => Ok(Self::Unix(PathBuf::from(rest))),
            "tcp" => parse_host_port(rest)
                .map(|(host, port)| Self::Tcp { host, port })
                .map_err(|what| wrong(&what)),
            "ssl" => parse_host_port(rest)
                .map(|(host, port)| Self::Ssl { host, port })
                .map_err(|what| wrong(&what)),
            "ptcp" | "pssl" | "punix" => Err(wrong(
                "is one to listen on; expected where to connect to, `ssl:HOST:PORT` or `tcp:HOST:PORT`",
            )),
            _ => Err(wrong("starts with none of `ssl:`, `tcp:` and `unix:`")),
        }
    }
}

/// Reads `HOST:PORT`, or says what is wrong with it.
fn parse_host_port(text: &str) -> Result<(String, u16), String> {
    const NO_PORT: &str = "has no port; expected `ssl:HOST:PORT` or `tcp:HOST:PORT`";
    let no_host = |host: &str| {
        format!(
            "names `{}`, which is neither an IP address nor a DNS name",
            excerpt(host)
        )
    };
    let (host, port) = if let Some(bracketed) = text.strip_prefix('[') {
        let (address, port) = bracketed.split_once(']').ok_or_else(|| no_host(text))?;
        let address: Ipv6Addr = address.parse().map_err(|_| no_host(address))?;
        (address.to_string(), port.strip_prefix(':').ok_or(NO_PORT)?)
    } else {
        let (host, port) = text.rsplit_once(':').ok_or(NO_PORT)?;
        if host.contains(':') {
            return Err(
                "has an IPv6 address without brackets; expected `ssl:[fd00::1]:6641`".to_owned(),
            );
        }
        ServerName::try_from(host).map_err(|_| no_host(host))?;
        (host.to_owned(), port)
    };
    match port.parse() {
        Ok(number @ 1..) if !port.starts_with('+') => Ok((host, number)),
        _ => Err(format!(
            "has the port `{}`; expected 1 to 65535",
            excerpt(port)
        )),
    }
}

/// The remotes of one database, at least one, without duplicates, in the order given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints(Vec<Endpoint>);

impl Endpoints {
    /// Replaces each endpoint by one per host that `hosts` returns for it, keeping scheme and port.
    /// Returns None if no endpoint is left.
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

    /// The hosts that are not IP addresses.
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        self.iter()
            .filter_map(Endpoint::host)
            .filter(|host| host.parse::<IpAddr>().is_err())
    }
}

impl Deref for Endpoints {
    type Target = [Endpoint];

    fn deref(&self) -> &[Endpoint] {
        &self.0
    }
}

impl FromStr for Endpoints {
    type Err = ValueError;

    fn from_str(list: &str) -> Result<Self, ValueError> {
        let wrong = |what: &str| Err(ValueError::new(what));
        if list.trim().is_empty() {
            return wrong(
                "no database address; expected a list such as `ssl:10.0.0.1:6641,ssl:10.0.0.2:6641`",
            );
        }
        let mut endpoints = Vec::new();
        for element in list.split(',').map(str::trim) {
            if element.is_empty() {
                return wrong("the list of addresses has an empty element; remove the extra comma");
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
        f.write_str(
            &self
                .0
                .iter()
                .map(Endpoint::to_string)
                .collect::<Vec<_>>()
                .join(","),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_usual_syntax() {
        let list = "ssl:10.0.0.1:6641, tcp:[fd00::1]:6641,unix:/run/openvswitch/db.sock,ssl:nb-0.ovn.svc:6641";
        let endpoints: Endpoints = list.parse().unwrap();
        assert_eq!(endpoints.to_string(), list.replace(' ', ""));
        assert_eq!(endpoints.len(), 4);
        let twice: Endpoints = "tcp:1.2.3.4:1,tcp:1.2.3.4:1".parse().unwrap();
        assert_eq!(twice.len(), 1);
    }

    #[test]
    fn wrong_addresses_say_what_is_expected() {
        for (wrong, word) in [
            ("", "no database address"),
            (" ", "no database address"),
            ("tcp:1.2.3.4:1,,tcp:1.2.3.5:1", "extra comma"),
            ("10.0.0.1:6641", "starts with none of"),
            ("10.0.0.1", "starts with none of"),
            ("pssl:6641", "to listen on"),
            ("ssl:10.0.0.1", "no port"),
            ("ssl:[fd00::1]", "no port"),
            ("ssl:10.0.0.1:0", "the port `0`"),
            ("ssl:10.0.0.1:70000", "the port `70000`"),
            ("ssl:10.0.0.1:+1", "the port `+1`"),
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
            let message = wrong.parse::<Endpoints>().unwrap_err().to_string();
            assert!(message.contains(word), "`{wrong}`: {message}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_an_address_list_or_a_message(text in "(ssl:|tcp:|unix:|)[a-z0-9\\[\\]:.,/ -]{0,60}") {
            match text.parse::<Endpoints>() {
                Ok(endpoints) => prop_assert_eq!(endpoints.to_string().parse::<Endpoints>().unwrap(), endpoints),
                Err(error) => prop_assert!(!error.to_string().is_empty()),
            }
        }
    }
}
