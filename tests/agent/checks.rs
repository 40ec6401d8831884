//! Common misconfigurations are reported with a fix and do not stop the node.

use std::net::TcpListener;

use crate::fixture::{Fixture, NODE};
use crate::metrics::wait_for;
use test_support::daemon::DaemonCommand;

#[test]
fn reports_problems_until_fixed() {
    let fixture = Fixture::applied("agent-checks");
    let _vswitchd = fixture.world.node(NODE).start_vswitchd();
    fixture.wait_condition("ChecksPassed", "True/NoProblemsFound");

    fixture.map_network("Chassis");
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        condition.contains("ovs-vsctl add-port br-ex DEVICE") && condition.contains("network ext"),
        "{condition}"
    );
    fixture.wait_condition("Applied", "True");
    fixture.wait_condition("OVSReady", "True");

    fixture.vsctl("add-port br-ex eth1 -- set interface eth1 type=dummy");
    fixture.wait_condition("ChecksPassed", "True/NoProblemsFound");

    // Nothing listens on a port that was just released.
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let remote = format!("tcp:127.0.0.1:{port}");

    let node = fixture.world.node(NODE);
    node.set_external_ids(&[("ovn-remote", &remote)]);
    let _controller = fixture.start_ovn_controller();
    fixture.wait_condition("ControllerReady", "False/NotConnected");
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        condition.contains(&remote) && condition.contains("refused"),
        "{condition}"
    );

    fixture.world.configure_node(node);
    fixture.wait_condition("ChecksPassed", "True/NoProblemsFound");
}

/// Restarts the agent in a mount namespace that the shell command `mount` has prepared.
fn restart_agent_with_mounts(fixture: &mut Fixture, mount: &str) {
    let node = fixture.world.node_mut(NODE);
    let mut agent = node.agent.take().unwrap();
    let pid = agent.pid().unwrap();
    let cmdline = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    let environ = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    agent.kill();

    let script = format!(r#"{{ {mount}; }} && exec "$@""#);
    let mut command = DaemonCommand::new("agent-with-mounts", "unshare", &node.dir)
        .args(["--mount", "sh", "-c", &script, "sh"])
        .args(cmdline.split_terminator('\0'));
    for (key, value) in environ.split('\0').filter_map(|var| var.split_once('=')) {
        command = command.env(key, value);
    }
    node.agent = Some(command.start());
}

#[test]
fn reports_missing_kernel_module() {
    let mut fixture = Fixture::applied("agent-module");
    let mount = "[ ! -d /sys/module ] || mount -t tmpfs tmpfs /sys/module";
    restart_agent_with_mounts(&mut fixture, mount);

    // With --disable-system, the kernel datapath is unavailable even if the module is loaded.
    let node = fixture.world.node(NODE);
    let _vswitchd = DaemonCommand::new("ovs-vswitchd", "ovs-vswitchd", &node.dir)
        .arg(format!(
            "unix:{}",
            node.ovs_rundir.join("db.sock").display()
        ))
        .arg(format!(
            "--pidfile={}",
            node.ovs_rundir.join("ovs-vswitchd.pid").display()
        ))
        .arg(format!(
            "--unixctl={}",
            node.ovs_rundir.join("ovs-vswitchd.ctl").display()
        ))
        .arg("--disable-system")
        .env("OVS_RUNDIR", node.ovs_rundir.display().to_string())
        .start();
    node.vsctl(&["add-br", "br-int"]);
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(condition.contains("modprobe openvswitch"), "{condition}");
}

#[test]
fn reports_full_conntrack_table() {
    let mut fixture = Fixture::applied("agent-conntrack");
    let sysctls = fixture.world.node(NODE).dir.join("sysctls");
    let write = |name: &str, value: &str| {
        std::fs::write(sysctls.join("netfilter").join(name), value).unwrap();
    };
    std::fs::create_dir_all(sysctls.join("netfilter")).unwrap();
    write("nf_conntrack_count", "950\n");
    write("nf_conntrack_max", "1000\n");

    let mount = format!("mount --bind {} /proc/sys/net", sysctls.display());
    restart_agent_with_mounts(&mut fixture, &mount);
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(condition.contains("at 1000 entries"), "{condition}");
    wait_for(&fixture, "the usage", |samples| {
        samples.get("conntrack_entries") == Some(&950)
            && samples.get("conntrack_entries_limit") == Some(&1000)
    });

    write("nf_conntrack_max", "4000\n");
    fixture.wait_condition("ChecksPassed", "True/NoProblemsFound");
}

#[test]
fn reports_small_tunnel_mtu() {
    let fixture = Fixture::applied("agent-mtu");
    let node = fixture.world.node(NODE);
    let _vswitchd = node.start_vswitchd();

    // The encap IP is on the loopback device.
    let text = std::fs::read_to_string("/sys/class/net/lo/mtu").unwrap();
    let loopback_mtu: u32 = text.trim().parse().unwrap();

    fixture.set_external_ids(&["ovn-encap-ip=127.0.0.1"]);

    // One byte too large for Geneve over IPv4.
    let mtu = loopback_mtu - 57;
    fixture.vsctl(&format!(
        "--may-exist add-br br-int -- --may-exist add-port br-int tap1 -- set interface tap1 \
         type=dummy mtu_request={mtu} external_ids:iface-id=vm \
         external_ids:attached-mac=\"fa:16:3e:00:00:01\""
    ));
    let condition = fixture.wait_condition("ChecksPassed", "False/ProblemsFound");
    assert!(
        condition.contains("lo with the tunnel address 127.0.0.1"),
        "{condition}"
    );
    fixture.wait_workloads(1);
}
