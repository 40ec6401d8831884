//! The subcommands and their flags.

mod drain;
mod hook;
mod kubelet_labels;
mod output;
mod park;
mod plan;
mod ports;
mod progress;
mod runner;
mod shared_labels;
mod status;
mod support_bundle;
mod target;
mod undrain;
mod view;

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use ovn_chassis_api::versions::BUILD_VERSION;
use ovn_chassis_controller::{ControllerArgs, NewOperator};
use ovn_chassis_operator::{Operator, OperatorArgs};
use ovn_chassis_runtime::ops::Shutdown;

use crate::agent::configurator::Sidecar;
use crate::agent::{self, AgentArgs};
use crate::operator::agent::ManagedNode;
pub use output::{exit_code, printable};

/// Runs, drains and restarts OVN chassis nodes on Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "ovn-chassis", version = BUILD_VERSION.as_str(), arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands. Those that only our own pods and scripts run are hidden from `--help`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Remove the gateway and chassis roles from nodes, and wait until they are deregistered.
    ///
    /// For one node at a time: removes the gateway label, waits until the databases confirm that
    /// the gateway is evacuated, removes the chassis label, and waits until the chassis is deleted
    /// from the Southbound database. Changes nothing if gateway ports or virtual machines would be
    /// disconnected, or if other workloads on the node select one of these labels.
    ///
    /// Exit status, also of `undrain`, `park` and `unpark`: 0 success, 1 failure, 2 usage error,
    /// 3 rejected because something would be disconnected or stopped, 124 timed out, 130 interrupted.
    Drain(drain::DrainArgs),
    /// Restore the roles that `drain` removed, and wait until the nodes are ready.
    Undrain(undrain::UndrainArgs),
    /// Move gateway traffic off nodes temporarily, for example for a reboot.
    ///
    /// The nodes stay registered and keep their gateway rows.
    Park(park::ParkArgs),
    /// Let parked nodes take gateway traffic again.
    Unpark(target::NodeArgs),
    /// Show the active node of each gateway port, and the node that it fails over to.
    Ports(ports::PortsArgs),
    /// Show the chassis nodes, with the cause of each problem.
    ///
    /// Exits with status 1 if no controller is running, the controller cannot use the spec or the
    /// databases, a node is not ready, a gateway port or a tunnel of these nodes carries no
    /// traffic, no gateway gets an answer to a probe, or a rollout has stopped.
    Status(status::StatusArgs),
    /// Write one archive with the objects, events, logs and node state for a bug report.
    ///
    /// The archive contains no Secrets, but it does contain names and addresses. What cannot be
    /// read is listed in its file errors.txt. Exits with status 1 if nothing could be read.
    SupportBundle(support_bundle::SupportBundleArgs),
    /// Print a shell completion script: `source <(ovn-chassis completion bash)`.
    Completion { shell: clap_complete::Shell },
    #[command(hide = true)]
    Agent(AgentArgs),
    /// Run the controller, which reconciles OVNChassis objects and their nodes.
    #[command(hide = true)]
    Controller {
        #[command(flatten)]
        controller: ControllerArgs,
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Run the entrypoint, preStop hook or readiness probe of a daemon's container.
    #[command(hide = true)]
    Hook(hook::HookArgs),
    /// Copy this binary and the preStop hook to DIR, for containers that use another image.
    #[command(hide = true)]
    Install(crate::hook::install::InstallArgs),
    /// Print the CustomResourceDefinitions as YAML, for `kubectl apply -f -`.
    #[command(hide = true)]
    Crd,
    /// Print a message and exit. A failed Job uses this to show the cause in `kubectl logs`.
    #[command(hide = true)]
    Echo {
        /// The message. Put `--` before one that starts with a dash.
        #[arg(required = true, value_name = "TEXT")]
        text: Vec<String>,
    },
    /// Print a message and wait for SIGTERM. The pod that blocks `kubectl drain` runs this.
    #[command(hide = true)]
    Pause {
        /// The message.
        text: String,
    },
}

/// Runs a subcommand. Use [`exit_code`] to map an error to the exit status.
pub fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    match cli.command {
        Command::Agent(args) if args.operator => return Ok(agent::run::<ManagedNode>(args)),
        Command::Agent(args) => return Ok(agent::run::<Sidecar>(args)),
        Command::Hook(args) => return Ok(hook::run(args)),
        Command::Install(args) => crate::hook::install::run(&args)?,
        Command::Controller {
            controller,
            operator,
        } => run_controller(controller, operator)?,
        Command::Drain(args) => block_on(drain::run(args))?,
        Command::Undrain(args) => block_on(undrain::run(args))?,
        Command::Park(args) => block_on(park::park(args))?,
        Command::Unpark(args) => block_on(park::unpark(args))?,
        Command::Ports(args) => block_on(ports::run(args))?,
        Command::Status(args) => block_on(status::run(args))?,
        Command::SupportBundle(args) => block_on(support_bundle::run(args))?,
        Command::Completion { shell } => write_stdout(&completion_script(shell))?,
        Command::Pause { text } => pause(&text)?,
        Command::Crd => write_stdout(crd_yaml()?.as_bytes())?,
        Command::Echo { text } => write_stdout(format!("{}\n", text.join(" ")).as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn run_controller(controller: ControllerArgs, operator: OperatorArgs) -> anyhow::Result<()> {
    let is_enabled = operator.is_enabled;
    let operator: NewOperator =
        Box::new(|ctx, metrics| Box::new(Operator::new(operator, ctx, metrics)));
    ovn_chassis_controller::run(controller, is_enabled.then_some(operator))
}

#[tokio::main(flavor = "current_thread")]
async fn pause(text: &str) -> anyhow::Result<()> {
    let shutdown = Shutdown::on_signals().context("cannot listen for signals")?;
    write_stdout(format!("{text}\n").as_bytes())?;
    shutdown.requested().await;
    Ok(())
}

fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()
        .context("cannot start the async runtime")?
        .block_on(command)
}

fn write_stdout(bytes: &[u8]) -> anyhow::Result<()> {
    std::io::stdout()
        .write_all(bytes)
        .context("cannot write to standard output")
}

fn completion_script(shell: clap_complete::Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ovn-chassis", &mut script);
    script
}

/// Returns the CustomResourceDefinitions as a YAML stream.
fn crd_yaml() -> anyhow::Result<String> {
    let mut yaml = String::new();
    for crd in ovn_chassis_api::crds() {
        yaml.push_str("---\n");
        yaml.push_str(&serde_saphyr::to_string(&crd)?);
    }
    Ok(yaml)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_accepts_a_leading_dash() {
        let message = "--evil $(x)\nsecond line";
        let cli = Cli::try_parse_from(["ovn-chassis", "echo", "--", message]).unwrap();
        assert!(matches!(cli.command, Command::Echo { text } if text == [message]));
    }
}
