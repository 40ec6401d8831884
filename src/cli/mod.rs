//! The subcommands and their flags.

mod drain;
mod follow;
mod output;
mod park;
mod ports;
mod progress;
mod status;
mod target;
mod undrain;

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};

pub use output::exit_code;

/// Runs, drains and restarts OVN chassis nodes on Kubernetes.
#[derive(Debug, Parser)]
#[command(name = "ovn-chassis", version, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Take the roles away from nodes, one node after the other, and follow each until it is forgotten.
    ///
    /// Removes the gateway label, waits until the databases confirm that no gateway duty is left, removes the chassis
    /// label and waits until the node's registration is deleted. Stops before it changes anything if gateway ports or
    /// virtual machines would be cut off.
    ///
    /// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused because of what would be cut off, 124 the time is over,
    /// 130 interrupted. They are those of `undrain`, `park` and `unpark`, too.
    Drain(drain::DrainArgs),
    /// Give nodes the roles back that `drain` took, and wait until each is ready.
    Undrain(undrain::UndrainArgs),
    /// Move the gateway traffic of nodes away for a while, for example for a reboot. Their rows and registrations stay.
    Park(target::NodeArgs),
    /// Let parked nodes take gateway traffic again.
    Unpark(target::NodeArgs),
    /// Show which node carries each gateway port, and who takes over if that one dies.
    Ports(ports::PortsArgs),
    /// Show every chassis node, and for each that is not fine the reason and the way out.
    ///
    /// Exits with 1 if a node is not ready.
    Status(status::StatusArgs),
    /// Print the completion for a shell: `source <(ovn-chassis completion bash)`.
    Completion {
        shell: clap_complete::Shell,
    },
    Agent(crate::agent::AgentArgs),
    /// Turn node labels into settings, evacuate, deregister and keep status: runs on the control plane.
    Controller(crate::controller::ControllerArgs),
    /// What runs around one daemon in its container: entrypoint, pre-stop hook, readiness probe.
    Hook(crate::hook::HookArgs),
    /// Copy this binary to DIR/ovn-chassis, for containers of another image.
    Install(crate::hook::install::InstallArgs),
    /// Print the CustomResourceDefinitions as YAML, ready for `kubectl apply -f -`.
    Crd,
    /// Print a text and end: how the pod of a failed Job tells `kubectl logs job/…` the cause.
    Say {
        /// The text; put `--` before one that starts with a dash.
        #[arg(required = true, value_name = "TEXT")]
        text: Vec<String>,
    },
}

/// Runs what was asked for.
pub fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    match cli.command {
        Command::Agent(args) => return Ok(crate::agent::run(args)),
        Command::Hook(args) => return Ok(crate::hook::run(args)),
        Command::Install(args) => crate::hook::install::run(&args),
        Command::Controller(args) => wait_for(crate::controller::run(args)),
        Command::Drain(args) => wait_for(drain::run(args)),
        Command::Undrain(args) => wait_for(undrain::run(args)),
        Command::Park(args) => wait_for(park::run(args, true)),
        Command::Unpark(args) => wait_for(park::run(args, false)),
        Command::Ports(args) => wait_for(ports::run(args)),
        Command::Status(args) => wait_for(status::run(args)),
        Command::Completion { shell } => print(&completion(shell)),
        Command::Crd => print(crds()?.as_bytes()),
        Command::Say { text } => print(format!("{}\n", text.join(" ")).as_bytes()),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn wait_for(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Runtime::new()
        .context("cannot start the asynchronous runtime")?
        .block_on(command)
}

fn print(text: &[u8]) -> anyhow::Result<()> {
    std::io::stdout()
        .write_all(text)
        .context("cannot write to standard output")
}

fn completion(shell: clap_complete::Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ovn-chassis", &mut script);
    script
}

/// The CustomResourceDefinitions as a YAML stream.
fn crds() -> anyhow::Result<String> {
    let documents =
        crate::api::crds().map(|crd| Ok(format!("---\n{}", serde_saphyr::to_string(&crd)?)));
    documents.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_to_say_may_begin_with_a_dash() {
        let typed =
            Cli::try_parse_from(["ovn-chassis", "say", "--", "--evil $(x)\nsecond line"]).unwrap();
        assert!(
            matches!(typed.command, Command::Say { text } if text == ["--evil $(x)\nsecond line"])
        );
    }
}
