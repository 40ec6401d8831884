//! `ovn-chassis ports`.

use anyhow::bail;
use clap::Args;

use super::output::{table, tell};
use super::target::{Cluster, Target};

/// Flags of `ports`.
#[derive(Debug, Args)]
pub struct PortsArgs {
    /// Only this port, by its name in the Northbound database.
    port: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Prints one line for each gateway port that a node carries.
pub async fn run(args: PortsArgs) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.target).await?;
    let mut rows = Vec::new();
    let mut unnamed = 0;
    for object in cluster.objects(&cluster.chassis().await?, &[]).await? {
        for group in &object.drain().gateway_ports {
            let next = group.next.as_deref().unwrap_or("nobody");
            unnamed += (group.count.unsigned_abs() as usize).saturating_sub(group.ports.len());
            let ports = group
                .ports
                .iter()
                .filter(|port| args.port.as_ref().is_none_or(|wanted| wanted == *port));
            rows.extend(ports.map(|port| {
                [port, &object.spec.node_name, next]
                    .map(str::to_owned)
                    .to_vec()
            }));
        }
    }
    let more = format!("{unnamed} more ports have no name here: a node names at most 1,000");
    if let Some(port) = args.port.filter(|_| rows.is_empty()) {
        let more = if unnamed > 0 {
            format!("; {more}")
        } else {
            String::new()
        };
        bail!(
            "no node is known to carry the gateway port {port}: it has no gateway, or got one less than 30 s ago{more}"
        );
    }
    rows.sort();
    table(["PORT", "CARRIED BY", "TAKES OVER"], &rows)
        .iter()
        .for_each(|line| tell(line));
    if unnamed > 0 {
        eprintln!("{more}");
    }
    Ok(())
}
