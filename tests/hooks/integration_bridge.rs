//! The flows of the integration bridge across restarts of a pod.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rstest::rstest;
use test_support::central::{Central, Topology};
use test_support::proxy::ProxyMode;
use test_support::timers::{IDLE_PERIOD, Timer};

use crate::containers::{SWITCH, pre_stop, start_database, start_switch};
use crate::node::{
    CONTROLLER, Container, Node, VSWITCHD, appctl, find_entrypoint, flag, kill_process, ofctl, run,
    wait_until,
};

const MARKER: &str = "cookie=0x726573746f726564";
const SNAPSHOT: &str = "run/flows";

/// Two workloads with a security group, a load balancer, a bandwidth limit and DHCP, behind a router
/// whose gateway is another chassis.
const NORTHBOUND: &str = "ls-add tenant
    set Logical_Switch tenant other_config:mcast_snoop=true
    lsp-add tenant vm1
    lsp-set-addresses vm1 0a:00:00:00:00:01_10.0.0.1_fd00::1
    lsp-add tenant vm2
    lsp-set-addresses vm2 0a:00:00:00:00:02_10.0.0.2
    lsp-set-port-security vm2 0a:00:00:00:00:02_10.0.0.2
    --id=@dhcp create DHCP_Options cidr=10.0.0.0/24 options:lease_time=3600 \
        options:router=10.0.0.254 options:server_id=10.0.0.254 \
        options:server_mac=\"0a:00:00:00:00:fe\"
    set Logical_Switch_Port vm1 dhcpv4-options=@dhcp
    meter-add logs drop 10 pktps
    --log --meter=logs acl-add tenant to-lport 1002 udp.dst==22 drop
    acl-add tenant to-lport 1001 ip4.src=={10.0.0.1,10.0.0.3}&&udp.dst=={53,80} allow-related
    acl-add tenant to-lport 1000 tcp reject
    qos-add tenant from-lport 100 ip4 rate=100000 burst=10000
    lb-add web 10.0.0.100:80 10.0.0.2:80 udp
    lb-add pool 10.0.0.101:80 10.0.0.1:80,10.0.0.2:80
    ls-lb-add tenant web
    ls-lb-add tenant pool
    lr-add router
    lrp-add router inside 0a:00:00:00:00:fe 10.0.0.254/24 fd00::fe/64
    lsp-add tenant to-router
    set Logical_Switch_Port to-router type=router addresses=router options:router-port=inside
    lrp-add router outside 0a:00:00:00:01:01 192.0.2.1/24
    lrp-set-gateway-chassis outside other
    lr-nat-add router snat 192.0.2.1 10.0.0.0/24
    ls-add public
    lsp-add public uplink
    set Logical_Switch_Port uplink type=router addresses=router options:router-port=outside";

struct Chassis {
    switch: Container,
    controller: Container,
    _database: Container,
    central: Central,
    node: Node,
}

impl Chassis {
    fn start() -> Self {
        let node = Node::new();
        let central = Central::start(Topology::default(), &node.path("logs"));
        central.seed_chassis(&["other"]);
        let commands = NORTHBOUND.replace('\n', " -- ");
        let arguments = commands.split_whitespace().map(|word| {
            // An address list is one argument.
            match word.starts_with("0a:") {
                true => word.replace('_', " "),
                false => word.to_owned(),
            }
        });
        let arguments = Vec::from_iter(arguments);
        let arguments = arguments.iter().map(String::as_str);
        central.nbctl(&Vec::from_iter(
            ["--wait=sb", "--"].into_iter().chain(arguments),
        ));

        let database = start_database(&node);
        node.configure(&central.southbound.addresses());
        node.vsctl("--no-wait set bridge br-int fail-mode=secure");
        plug(&node, "vm1", 1);
        plug(&node, "vm2", 2);
        fs::write(node.path("run/has-gateway-rows"), "false").unwrap();
        fs::write(node.path("run/has-released-ports"), "true").unwrap();

        let switch = start_switch(&node, "exec SWITCH", &[]);
        // The test ends the first restart, as the agent would.
        node.vsctl("remove open . other_config flow-restore-wait");
        fs::write(node.path("run/ovs-vswitchd.restart"), "").unwrap();
        let chassis = Self {
            controller: start_controller(&node, &central, IDLE_PERIOD),
            switch,
            _database: database,
            node,
            central,
        };
        chassis.wait_for_own_flows();
        chassis
    }

    /// Waits until the running `ovn-controller` has installed all flows.
    fn wait_for_own_flows(&self) {
        static NEXT_NB_CFG: AtomicU32 = AtomicU32::new(100);

        self.controller.wait_for_log("has computed its flows");
        wait_until("ovn-controller has replaced the flows", || {
            let flows = self.dump("dump-flows");
            flows.contains("10.0.0.100") && !flows.contains(MARKER)
        });

        // `--wait=hv` would also wait for the other chassis.
        let number = NEXT_NB_CFG.fetch_add(1, Ordering::Relaxed);
        let setting = format!("nb_cfg={number}");
        self.central.nbctl(&["set", "NB_Global", ".", &setting]);
        self.node.vsctl(&format!(
            "wait-until bridge br-int external_ids:ovn-nb-cfg={number}"
        ));
    }

    fn dump(&self, command: &str) -> String {
        ofctl(
            &self.node,
            &["-OOpenFlow15", "--no-stats", command, "br-int"],
        )
    }

    /// Returns everything that OVN has installed.
    fn tables(&self) -> BTreeSet<String> {
        let commands = ["dump-tlv-map", "dump-meters", "dump-groups", "dump-flows"];
        let dump = commands.map(|command| self.dump(command)).concat();
        let lines = dump.lines().filter(|line| !line.contains(MARKER));
        lines.map(str::to_owned).collect()
    }

    /// Leaves out the flow of the bandwidth limit. A new `ovn-controller` deletes all meters before
    /// its bundle (`ofctrl_put`), which removes the flows that use them for a moment.
    fn count_flows(&self) -> usize {
        let dump = self.dump("dump-flows");
        let flows = dump.lines().filter(|flow| !flow.contains("actions=meter:"));
        flows.count()
    }

    fn stop_switch(&mut self) {
        pre_stop(&self.node, VSWITCHD);
        assert_eq!(self.switch.terminate(), 0);
    }

    fn stop(&mut self) {
        pre_stop(&self.node, CONTROLLER);
        assert_eq!(self.controller.terminate(), 0);
        self.stop_switch();
    }

    /// The kubelet may start `ovn-controller` first.
    fn restart(&mut self) {
        self.controller = start_controller(&self.node, &self.central, IDLE_PERIOD);
        self.controller.wait_for_log("waiting until ovs-vswitchd");
        self.switch = start_switch(&self.node, "exec SWITCH", &[]);
    }

    fn set_southbound(&self, mode: ProxyMode) {
        self.central.southbound.set_proxy_mode(mode);
    }

    /// Sends a packet from vm1. Returns whether `receiver` has got a packet.
    fn delivers(&self, packet: &str, receiver: &str) -> bool {
        let count = |port: &str, direction: &str| {
            let statistics = ofctl(&self.node, &["dump-ports", "br-int", port]);
            let (_, rest) = statistics.split_once(direction).unwrap();
            rest.split(',').next().unwrap().to_owned()
        };
        let sent = count("vm1", "rx pkts=");
        let received = count(receiver, "tx pkts=");
        appctl(&self.node, &["netdev-dummy/receive", "vm1", packet]);
        wait_until("the switch has handled the packet", || {
            count("vm1", "rx pkts=") != sent
        });
        count(receiver, "tx pkts=") != received
    }
}

fn plug(node: &Node, name: &str, number: u16) {
    node.vsctl(&format!(
        "--no-wait add-port br-int {name} -- set interface {name} type=dummy \
         ofport_request={number} external_ids:iface-id={name}"
    ));
}

fn start_controller(node: &Node, central: &Central, idle_period: Timer) -> Container {
    let tls = central.client.ovs_arguments().join(" ");
    let script = format!("exec ovn-controller --pidfile {tls}");
    node.hook_start_in(&["env"], CONTROLLER, &script, &[idle_period])
}

fn udp(address: &str, port: u16) -> String {
    format!(
        "eth(src=0a:00:00:00:00:01,dst=0a:00:00:00:00:02),eth_type(0x0800),\
         ipv4(src=10.0.0.1,dst={address},proto=17,tos=0,ttl=64,frag=no),udp(src=999,dst={port})"
    )
}

#[test]
fn node_forwards_without_the_southbound_database() {
    let mut chassis = Chassis::start();
    let before = chassis.tables();
    for kind in ["tun_metadata0", "meter=", "group_id=", "conjunction("] {
        assert!(before.iter().any(|line| line.contains(kind)), "no {kind}");
    }

    chassis.set_southbound(ProxyMode::Cut);
    for _ in 0..2 {
        chassis.stop();
        chassis.restart();
        chassis.switch.wait_for_log("cleared flow-restore-wait");
        assert_eq!(flag(&chassis.node), "");
        assert_eq!(chassis.tables(), before);
        wait_until("ovn-controller runs", || {
            chassis.node.pid(CONTROLLER).is_some()
        });
    }

    let arp = "eth(src=0a:00:00:00:00:01,dst=ff:ff:ff:ff:ff:ff),eth_type(0x0806),\
        arp(sip=10.0.0.1,tip=10.0.0.254,op=1,sha=0a:00:00:00:00:01,tha=00:00:00:00:00:00)";
    assert!(chassis.delivers(arp, "vm1"), "the router answers ARP");
    assert!(chassis.delivers(&udp("10.0.0.2", 53), "vm2"));
    assert!(chassis.delivers(&udp("10.0.0.100", 80), "vm2"));
    assert!(
        !chassis.delivers(&udp("10.0.0.2", 22), "vm2"),
        "an ACL drops it"
    );

    assert!(chassis.dump("dump-flows").contains(MARKER));
    chassis.set_southbound(ProxyMode::Open);
    chassis.wait_for_own_flows();
    assert!(chassis.delivers(&udp("10.0.0.100", 80), "vm2"));
}

/// A compute node without provider networks. Its switch starts later than the hook.
#[test]
fn only_bridge_is_restored() {
    let mut chassis = Chassis::start();
    chassis.node.vsctl("del-br br-ex");
    let before = chassis.tables();
    chassis.set_southbound(ProxyMode::Cut);
    chassis.stop();
    chassis.switch = start_switch(&chassis.node, "sleep 1; exec SWITCH", &[]);

    chassis.switch.wait_for_log("cleared flow-restore-wait");
    assert_eq!(chassis.tables(), before);
}

fn edit_snapshot(node: &Node, edit: fn(&mut Vec<u8>)) {
    let mut bytes = fs::read(node.path(SNAPSHOT)).unwrap();
    edit(&mut bytes);
    fs::write(node.path(SNAPSHOT), bytes).unwrap();
}

fn write_oversized_snapshot(node: &Node) {
    let script = "head -c 257M /dev/zero | gzip -1 >$0";
    run(Command::new("sh")
        .args(["-c", script])
        .arg(node.path(SNAPSHOT)));
}

fn limit_first_table(node: &Node) {
    node.vsctl(
        "--no-wait -- --id=@table create Flow_Table flow_limit=1 overflow_policy=refuse \
         -- set bridge br-int flow_tables:0=@table",
    );
}

#[rstest]
#[case::truncated("is damaged", |node: &_| edit_snapshot(node, |bytes| bytes.truncate(3000)))]
#[case::corrupt("is damaged", |node: &_| edit_snapshot(node, |bytes| bytes[3000..3064].fill(7)))]
#[case::oversized("exceed the limit of 256 MiB", write_oversized_snapshot)]
#[case::rejected("rejected an OpenFlow message", limit_first_table)]
#[case::killed("was killed while it restored", |node: &Node| {
    fs::rename(node.path(SNAPSHOT), node.path("run/flows.pending")).unwrap();
})]
#[case::number_is_reused("port 2 no longer belongs to vm2 (vm2)", |node: &Node| {
    node.vsctl("--no-wait del-port vm2");
    plug(node, "vm3", 2);
})]
#[case::interface_is_reused("port 2 no longer belongs to vm2 (vm2)", |node: &Node| {
    node.vsctl("--no-wait set interface vm2 external_ids:iface-id=vm3");
})]
fn unusable_snapshot_is_not_restored(#[case] cause: &str, #[case] change: fn(&Node)) {
    let mut chassis = Chassis::start();
    chassis.set_southbound(ProxyMode::Cut);
    chassis.stop();
    change(&chassis.node);
    chassis.restart();

    assert_waits_for_controller(&chassis, cause);
}

#[track_caller]
fn assert_waits_for_controller(chassis: &Chassis, cause: &str) {
    chassis.switch.wait_for_log(cause);
    wait_until("ovn-controller runs", || {
        chassis.node.pid(CONTROLLER).is_some()
    });
    assert_eq!(chassis.dump("dump-flows"), "");
    assert!(!chassis.dump("dump-groups").contains("group_id"));
    assert_eq!(flag(&chassis.node), "\"true\"");
}

#[test]
fn snapshot_outlasts_a_switch_that_fails_to_start() {
    let mut chassis = Chassis::start();
    let before = chassis.tables();
    chassis.set_southbound(ProxyMode::Cut);
    chassis.stop();
    assert_eq!(
        chassis.node.hook_start(VSWITCHD, "exit 1", &[]).exit_code(),
        1
    );
    chassis.restart();

    chassis.switch.wait_for_log("cleared flow-restore-wait");
    assert_eq!(chassis.tables(), before);
}

#[test]
fn snapshot_is_stale_after_a_pod_without_hooks() {
    let mut chassis = Chassis::start();
    chassis.stop();
    let tls = chassis.central.client.ovs_arguments().join(" ");
    let switch = chassis.node.run_as_pid_1(SWITCH);
    chassis.node.wait_for_bridges();
    let controller = chassis
        .node
        .run_as_pid_1(&format!("ovn-controller --pidfile {tls}"));
    wait_until("it has installed flows", || chassis.count_flows() > 0);
    chassis.set_southbound(ProxyMode::Cut);
    for mut container in [controller, switch] {
        kill_process(find_entrypoint(&container));
        container.exit_code();
    }
    chassis.restart();

    assert_waits_for_controller(&chassis, "another ovn-controller has run");
}

/// Without one of these files, the hook cannot tell that the ports and their flows have left.
#[rstest]
#[case::only_gateway(false, "run/has-gateway-rows")]
#[case::shares_a_port(true, "run/has-gateway-rows")]
#[case::flows_may_have_stayed(true, "run/has-released-ports")]
fn ports_that_stayed_are_restored_only_on_their_only_gateway(
    #[case] has_peer: bool,
    #[case] missing_file: &str,
) {
    let mut chassis = Chassis::start();
    let central = &chassis.central;
    central.nbctl(&["lrp-set-gateway-chassis", "outside", "id-1", "9"]);
    if !has_peer {
        central.nbctl(&["lrp-del-gateway-chassis", "outside", "other"]);
    }
    chassis.wait_for_own_flows();
    wait_until("OVN has set up BFD", || {
        appctl(&chassis.node, &["bfd/show"]).contains("----") == has_peer
    });
    fs::remove_file(chassis.node.path(missing_file)).unwrap();
    chassis.set_southbound(ProxyMode::Cut);
    chassis.stop();
    chassis.restart();

    if has_peer {
        assert_waits_for_controller(&chassis, "that another gateway has taken over");
    } else {
        chassis.switch.wait_for_log("cleared flow-restore-wait");
    }
}

#[test]
fn flows_of_a_port_that_is_gone_are_not_saved() {
    let mut chassis = Chassis::start();
    chassis.set_southbound(ProxyMode::Cut);
    pre_stop(&chassis.node, CONTROLLER);
    chassis.node.vsctl("del-port vm2");
    chassis.stop();
    chassis.restart();

    assert_waits_for_controller(&chassis, "port 2, whose interface was gone");
}

/// Two large groups, because the switch aborts if another group follows an oversized one in a dump.
#[rstest]
#[case::fit(500, "restored the flows of the integration bridge")]
#[case::too_large(1000, "a group or flow above 64 KiB")]
#[case::statistics_are_too_large(4200, "a group or flow above 64 KiB")]
fn large_groups_are_restored_or_reported(#[case] backends: u16, #[case] expected: &str) {
    let mut chassis = Chassis::start();
    for (vip, first_port) in [("10.0.0.102:80", 1), ("10.0.0.103:80", 2)] {
        let ports = first_port..first_port + backends;
        let backends = Vec::from_iter(ports.map(|port| format!("10.0.0.2:{port}")));
        let central = &chassis.central;
        central.nbctl(&["lb-add", "pool", vip, &backends.join(",")]);
    }
    chassis.wait_for_own_flows();
    chassis.set_southbound(ProxyMode::Cut);
    chassis.stop();
    chassis.restart();

    chassis.switch.wait_for_log(expected);
    chassis.switch.wait_for_log("bridge br-ex: restored");
}

#[test]
fn running_controller_fills_a_new_switch_itself() {
    let mut chassis = Chassis::start();
    let pid = chassis.node.pid(CONTROLLER).unwrap();
    chassis.controller.signal_pid(pid, Signal::SIGSTOP);
    chassis.stop_switch();
    chassis.switch = start_switch(&chassis.node, "exec SWITCH", &[]);
    chassis.switch.wait_for_log("bridge br-ex: restored");

    assert_eq!(chassis.count_flows(), 0);
    assert!(!chassis.node.path(SNAPSHOT).exists());
    chassis.controller.signal_pid(pid, Signal::SIGCONT);
    chassis.wait_for_own_flows();
}

#[test]
fn controller_does_not_wait_for_a_switch_without_hook_start() {
    let mut chassis = Chassis::start();
    chassis.stop();
    chassis.switch = chassis.node.run_as_pid_1(SWITCH);
    chassis.node.wait_for_bridges();
    chassis.controller = start_controller(&chassis.node, &chassis.central, IDLE_PERIOD);

    chassis.wait_for_own_flows();
}

/// The database answers late. After the first flows, it or the daemon stops for longer than a daemon
/// that has finished would be idle.
#[rstest]
#[case::busy_daemon(true)]
#[case::stalled_database(false)]
fn new_controller_keeps_the_old_flows_until_it_has_all(#[case] is_busy: bool) {
    let idle_period = Timer::new("IDLE_PERIOD", 2000);
    let mut chassis = Chassis::start();
    let settings = chassis.node.vsctl("get open . external_ids");
    let flows = chassis.count_flows();
    let assert_complete = |chassis: &Chassis| assert_eq!(chassis.count_flows(), flows);

    kill_process(chassis.node.pid(CONTROLLER));
    assert_eq!(chassis.controller.exit_code(), 137);
    chassis.set_southbound(ProxyMode::Slow(Duration::from_millis(200)));
    chassis.controller = start_controller(&chassis.node, &chassis.central, idle_period);
    chassis.controller.wait_for_log("|reconnect|INFO|");
    let pid = chassis.node.pid(CONTROLLER).unwrap();
    let socket = chassis.node.path(&format!("ovn/ovn-controller.{pid}.ctl"));
    wait_until("it has computed its first flows", || {
        let usage = appctl(
            &chassis.node,
            &["-t", socket.to_str().unwrap(), "memory/show"],
        );
        usage.contains("ofctrl_desired_flow_usage")
    });

    if is_busy {
        chassis.controller.signal_pid(pid, Signal::SIGSTOP);
    } else {
        chassis.set_southbound(ProxyMode::Stalled);
    }
    let resumes_at = Instant::now() + 2 * idle_period.length;
    wait_until("the pause is over", || {
        assert_complete(&chassis);
        Instant::now() > resumes_at
    });
    chassis.controller.signal_pid(pid, Signal::SIGCONT);
    chassis.set_southbound(ProxyMode::Slow(Duration::from_millis(200)));

    wait_until("the new flows are computed", || {
        assert_complete(&chassis);
        chassis.controller.log().contains("has computed its flows")
    });
    chassis.wait_for_own_flows();
    assert_complete(&chassis);
    assert_eq!(chassis.node.vsctl("get open . external_ids"), settings);
}

/// The watchdog would cut the node off just before its flows arrive.
#[test]
fn busy_controller_delays_the_watchdog() {
    let watchdog = Timer::new("WATCHDOG_TIMEOUT", 4000);
    let mut chassis = Chassis::start();
    chassis.stop();
    fs::remove_file(chassis.node.path(SNAPSHOT)).unwrap();
    let never = Timer::new("IDLE_PERIOD", 600_000);
    chassis.controller = start_controller(&chassis.node, &chassis.central, never);
    chassis.controller.wait_for_log("|reconnect|INFO|");
    let pid = chassis.node.pid(CONTROLLER).unwrap();
    chassis.controller.signal_pid(pid, Signal::SIGSTOP);

    chassis.switch = start_switch(&chassis.node, "exec SWITCH", &[watchdog]);
    wait_until("the watchdog has been due", || {
        chassis
            .switch
            .log()
            .matches("checked the warm restart")
            .count()
            > 1
    });
    assert_eq!(flag(&chassis.node), "\"true\"");

    kill_process(Some(pid));
    chassis.switch.wait_for_log("the watchdog cleared");
}
